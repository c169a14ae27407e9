"""The search on strongly convex losses: the step sizes, the best rate, a bound and its floors.

A *claim* is the solver's evidence for E mean_i |x_i - x*|² <= rate^t start + floor. It counts only
once the checker accepts it. The *decay* per round is 1 - rate. The floor has a term in the noise
sigma² and, if the rule has a *bias*, one in the heterogeneity zeta².
"""

from collections.abc import Mapping
from contextlib import suppress
from fractions import Fraction
from functools import partial

from mpiddl_extras.rules.checker.check import Claim
from mpiddl_extras.rules.checker.errors import NoProofError
from mpiddl_extras.rules.checker.facts import (
    DEVIATION_NOISE,
    HETEROGENEITY,
    MEAN_NOISE,
    NOISE,
    RADIUS,
)
from mpiddl_extras.rules.prover.contraction import ContractionProgram, Proposal
from mpiddl_extras.rules.prover.step_sizes import first_step, rising_proofs
from mpiddl_extras.rules.prover.theorem import (
    Certificate,
    LinearConvergence,
    Question,
    for_workers,
    round_down,
    round_up,
)

NOT_FOUND = "no proof was found"
ANY_RATE = 0.99999999  # at which only convergence is asked for
RATE_RESOLUTION = 1e-5
SPEED_RESOLUTION = 0.01  # as a share of 1 - rate
STEP_RESOLUTION = 1.005  # the ratio of a step size without a proof to the largest with one
# A chain of claims covers the step sizes from the largest down. A link's width is the ratio of its
# largest step size to its smallest; a wider link is harder to prove.
FIRST_WIDTH = 1.1
WIDTHS = (1000, 30, 4, 1.5, FIRST_WIDTH)
RANGE = 1000  # the ratio of the largest step size to the smallest, at which the chain ends
MAX_LINKS = 6
START_WEIGHT = 0.03  # of the bound's first term beside its floor, in what is minimized
# The least floor is sought at these shares of the best decay per round, until it rises again.
FLOOR_SHARES = (0.99, 0.93, 0.8, 0.65, 0.5, 0.35, 0.2, 0.1)
OTHER_WEIGHT = 1e-4  # of the bound's other terms in that search; it only keeps them finite


def find_certificate(question: Question, step_size: float | None) -> Certificate:
    """Return what can be proved; the default step size is half of the largest."""
    steps = []
    rate = None
    if step_size:
        rate = best_rate(question, step_size)
        with suppress(NoProofError):  # a refusal of other step sizes does not affect this one
            steps = largest_steps(question)
    elif steps := largest_steps(question):
        largest = steps[0].step_size
        with suppress(NoProofError):
            rate = best_rate(question, round_down(largest / 2, 2))
        rate = rate or best_rate(question, largest)
    if rate is None:
        return Certificate(steps)

    # The floor grows without limit as the bound's rate nears the best, so it gets half the decay.
    slower = slower_rate(rate.rate, 1 / 2)
    bound = least_bound(question, rate.step_size, slower, START_WEIGHT, _natural_values(question))
    return Certificate(steps or [rate], rate, bound, least_floors(question, rate))


def _natural_values(question: Question) -> dict[str, float]:
    """Return the constants of a problem in which all vectors are as large as the model."""
    gradient = float(question.assumptions.L) ** 2
    return {RADIUS: 1, HETEROGENEITY: gradient, NOISE: gradient}


def _with_parts_of_noise(values: Mapping[str, float], n: int) -> dict[str, float]:
    """Add the two constants that a bound for any number of workers has in the place of sigma²."""
    variance = values.get(NOISE, 0)
    return {**values, MEAN_NOISE: variance / n, DEVIATION_NOISE: variance * (1 - 1 / n)}


def largest_steps(question: Question) -> list[Claim]:
    """Return a chain of claims, the first of which has the largest step size that was found.

    A claim covers step sizes whose largest is *width* times the smallest. The width is 1 unless the
    rule is scalable; see `Conditions`.
    """
    first, is_scalable = first_step(question)
    attempt = partial(_convergence_claim, question, width=FIRST_WIDTH if is_scalable else 1)
    claims = [claim for _, claim in rising_proofs(attempt, first, STEP_RESOLUTION)]
    top = question.first_accepted(reversed(claims))
    if top is None:
        return []

    # Each link begins where the last one ended, and is the widest that has a proof.
    chain = [top]
    while is_scalable and len(chain) < MAX_LINKS:
        reached = chain[-1].smallest_step
        remaining = reached * RANGE / top.step_size
        if remaining < FIRST_WIDTH:
            break

        widths = sorted({min(width, remaining) for width in WIDTHS}, reverse=True)
        links = (_convergence_claim(question, reached, width) for width in widths)
        link = question.first_accepted(links)
        if link is None:
            break
        chain.append(link)
    return chain


def _convergence_claim(question: Question, step_size: float, width: float) -> Claim | None:
    smallest_step = step_size if width == 1 else round_up(step_size / width)
    conditions = question.conditions(smallest_step, step_size)
    return ContractionProgram(conditions, with_constants=False).with_rate(ANY_RATE)


def best_rate(
    question: Question,
    step_size: float,
    resolution: float = RATE_RESOLUTION,
    speed_resolution: float = SPEED_RESOLUTION,
) -> Claim | None:
    """Return the claim with the least rate that was found, to within both resolutions."""
    program = ContractionProgram(question.conditions(step_size, step_size), with_constants=False)
    slowest = program.with_rate(ANY_RATE)
    if slowest is None:
        return None

    # Bisect between the best rate with a claim and the slowest without one.
    proved = [slowest]
    failed = 0.0
    while (best := proved[-1].rate) - failed > min(resolution, (1 - best) * speed_resolution):
        rate = round((best + failed) / 2, 6 if best - failed > RATE_RESOLUTION else 12)
        if claim := program.with_rate(rate):
            proved.append(claim)
        else:
            failed = rate
    return question.first_accepted(reversed(proved))


def slower_rate(rate: float, share: float, digits: int = 2) -> float:
    """Return a rate with few digits that has about that share of the decay per round 1 - rate."""
    return float(1 - Fraction(str(round_down((1 - rate) * share, digits))))


def least_bound(
    question: Question,
    step_size: float,
    rate: float,
    start_weight: float,
    values: Mapping[str, float],
) -> Claim | None:
    """Return the claim of that rate with the least start_weight * start + floor at `values`."""
    program = ContractionProgram(question.conditions(step_size, step_size), with_constants=True)
    values = _with_parts_of_noise(values, question.n)
    proposals = program.with_least_bound(rate, start_weight, values)
    return question.first_accepted(claim for claim, _ in proposals)


def least_floors(question: Question, best: Claim) -> list[Claim]:
    """Return a claim with the least floor in sigma² and, if the rule has a bias, one in zeta².

    They are for the step size of `best`, the result of `best_rate`, and have slower rates.
    """
    conditions = question.conditions(best.step_size, best.step_size)
    program = ContractionProgram(conditions, with_constants=True)
    claims = []
    for constant in NOISE, HETEROGENEITY:
        if for_workers(question.check(best).floor, question.n).get(constant):
            claims.append(_least_floor(question, program, best.rate, constant))
    return [claim for claim in claims if claim]


def _least_floor(
    question: Question, program: ContractionProgram, best: float, constant: str
) -> Claim | None:
    """Return the claim with the least floor in `constant`, among rates slower than `best`."""
    natural = _natural_values(question)
    values = {name: value * OTHER_WEIGHT for name, value in natural.items()}
    values[constant] = natural[constant]
    values = _with_parts_of_noise(values, question.n)

    proposals: list[Proposal] = []  # with falling costs
    for share in FLOOR_SHARES:
        rate = slower_rate(best, share, digits=3)
        if proposal := next(program.with_least_bound(rate, OTHER_WEIGHT, values), None):
            if proposals and proposal.cost >= proposals[-1].cost:
                break
            proposals.append(proposal)
    return question.first_accepted(claim for claim, _ in reversed(proposals))


def rate_and_floors(question: Question, step_size: float) -> LinearConvergence | None:
    """Return the best rate and the least floors at one step size, without a search for others."""
    best = best_rate(question, step_size)
    if best is None:
        return None
    certificate = Certificate([best], rate=best, floors=least_floors(question, best))
    return LinearConvergence(question, certificate)
