"""Checks of the prover on strongly convex losses: each of RULES, and WRONG_RULES."""

from collections.abc import Iterator
from dataclasses import replace
from functools import partial

import numpy as np

from mpiddl.rules import survey
from mpiddl_extras.rules.checker.check import Claim
from mpiddl_extras.rules.checker.errors import NoProofError
from mpiddl_extras.rules.checker.facts import HETEROGENEITY, RADIUS, variance_name
from mpiddl_extras.rules.prover.search import best_rate, largest_steps, least_bound, slower_rate
from mpiddl_extras.rules.prover.theorem import NumericBound, Question
from mpiddl_extras.rules.runs.prove import prove_rule, question_of
from mpiddl_extras.rules.runtime.isolation import RuleFunction
from mpiddl_extras.rules.runtime.recording import Worker
from mpiddl_extras.rules.runtime.state import State
from tests.mpiddl_extras.rules.prover.trials import Trial, squared_distances

OPTIONS = {"L": 1.0, "mu": 0.1, "workers": 4} | (prove_rule.__kwdefaults__ or {})
RULES: dict[str, RuleFunction] = {
    name: function for name, function in vars(survey).items() if not name.startswith("_")
}
DAMPED_CHOCO = "choco(gamma=0.03)"
RULES[DAMPED_CHOCO] = partial(RULES.pop("choco"), gamma=0.03)  # its default of 0.5 gets no proof
STALE = "stale_sgd"
BEYOND_LIMIT = partial(RULES[STALE], delay=32)  # a control: its runs must break the bounds of STALE
UNNOTICED_DELAYS = "runs with delays beyond the limit stay within the bound"
WRONG_RULES = "wrong rules"

STEP_SIZE = 0.1  # at which every rule has a bound
SPEED_RESOLUTION = 0.2  # of the search for a rate; any proved rate serves, so it is coarse
SPEED_SHARE = 0.9  # of the best rate's speed; the rest is given up for a lower floor
ROUNDS = 40
RUNS = 64
STANDARD_ERRORS = 5  # by which a mean of runs may exceed a bound on its expectation
NEAR_KINK = 0.3  # between the start and the optimum, so that a run meets both curvatures
TRIALS = (  # sigma, zeta, kink: one trial for each term of a bound
    (2, 0.3, np.inf),  # the noise, on a quadratic
    (0.1, 3, 0.5),  # the differences between the workers' data
    (0, 0, NEAR_KINK),  # the initial distance
)
LONG_RUN = 400  # rounds at the largest step size, in the second half of which no run may grow

UNSTABLE_STEP_FACTOR = 30  # takes STEP_SIZE beyond 2 / L, where gradient descent diverges
SLOWDOWN = 10  # of the step size or of mu; far more than the slack in a certified rate

# Polyak's tuning of momentum is optimal on quadratics, but cycles on another function of the class.
POLYAK_CONDITION = 25  # L / mu
POLYAK_BETA = 4 / 9
POLYAK_STEP_SIZE = 1 / 9

# Every constant delay up to 2 converges here, but the delays 0, 1, 2, 2, ... do not.
VARYING_DELAY_MU = 0.99
VARYING_DELAY_STEP_SIZE = 0.59


def failures(name: str, quick: bool = False) -> list[str]:
    """Return what went wrong. With `quick`, the largest step size is not sought."""
    found = _wrong_rules() if name == WRONG_RULES else _rule(name, quick)
    return [f"{name}: {failure}" for failure in found]


def _question(function: RuleFunction, **options: float) -> Question:
    return question_of("rule", function, OPTIONS | options)


def _rule(name: str, quick: bool) -> Iterator[str]:
    question = _question(RULES[name])
    best = best_rate(question, STEP_SIZE, resolution=1, speed_resolution=SPEED_RESOLUTION)
    values = dict.fromkeys((RADIUS, HETEROGENEITY, variance_name(0)), 1)
    claim = best and least_bound(
        question, STEP_SIZE, slower_rate(best.rate, SPEED_SHARE), 1, values
    )
    if claim is None:
        yield f"no bound was found at step size {STEP_SIZE}"
        return

    # Runs stay below the bound, unless they break an assumption.
    if (excess := largest_excess(question, claim)) > 1:
        yield f"runs on a hard function reach {excess:.3g} times the bound"
    if name == STALE and largest_excess(question, claim, _question(BEYOND_LIMIT)) <= 1:
        yield UNNOTICED_DELAYS

    for change, other_question, other_claim in tamperings(question, claim):
        if other_question.accepts(other_claim):
            yield f"its certificate is accepted with {change}"
    if quick:
        return

    # At the largest proved step size, runs still converge.
    steps = largest_steps(question)
    if not steps:
        yield "no range of step sizes was proved"
    elif grows(question, steps[0].step_size):
        yield f"a run grows at the proved step size {steps[0].step_size}"


def _trial(question: Question, sigma: float, zeta: float, kink: float, runs: int) -> Trial:
    assumptions = question.assumptions
    return Trial(question.n, float(assumptions.L), float(assumptions.mu), sigma, zeta, kink, runs)


def largest_excess(question: Question, claim: Claim, run: Question | None = None) -> float:
    """Return the largest ratio of runs to the claim's bound, less what chance explains.

    The rule of `run` can be another, as a negative control.
    """
    ratios = []
    for sigma, zeta, kink in TRIALS:
        values = {RADIUS: 1, variance_name(0): sigma**2, HETEROGENEITY: zeta**2}
        bound = NumericBound.of(question.check(claim), values)
        trial = _trial(question, sigma, zeta, kink, RUNS)
        distances = squared_distances((run or question).rule, trial, claim.step_size, ROUNDS)
        error = distances.std(axis=-1, ddof=1) / np.sqrt(RUNS)
        least = (distances.mean(axis=-1) - STANDARD_ERRORS * error).max(axis=1)
        ratios += [distance / bound.at(rounds) for rounds, distance in enumerate(least, 1)]
    return float(np.max(ratios))


@np.errstate(all="ignore")
def grows(question: Question, step_size: float) -> bool:
    """Return whether a run with exact gradients and a common optimum fails to approach it."""
    trial = _trial(question, sigma=0, zeta=0, kink=NEAR_KINK, runs=1)
    distances = squared_distances(question.rule, trial, step_size, LONG_RUN)
    first_half, second_half = np.split(distances, 2)
    return not (second_half.max(axis=0) <= first_half.max(axis=0)).all()


def tamperings(question: Question, claim: Claim) -> Iterator[tuple[str, Question, Claim]]:
    """Yield changes after which the certificate of a least bound must be rejected."""
    start, step, end = claim.multipliers
    halved = [factor / 2 for factor in claim.lyapunov]
    smaller_start = [[factor / 2 for factor in start], step, end]
    smaller_step = [start, [factor / 2 for factor in step], end]
    larger_step = UNSTABLE_STEP_FACTOR * claim.step_size

    changes = {
        "a better rate": replace(claim, rate=claim.rate**3),
        "half of V": replace(claim, lyapunov=halved),
        "half of the start's constants": replace(claim, multipliers=smaller_start),
        "half of the floor": replace(claim, multipliers=smaller_step),
        "a larger step size": replace(claim, step_size=larger_step, smallest_step=larger_step),
        "a range of step sizes": replace(claim, smallest_step=claim.step_size / SLOWDOWN),
    }
    for change, tampered in changes.items():
        yield change, question, tampered

    # The same claim, for another question.
    flatter = replace(question.assumptions, mu=question.assumptions.mu / SLOWDOWN)
    yield "a smaller mu", Question(question.rule, question.n, flatter), claim
    yield "another rule", _question(uphill), claim


def uphill(worker: Worker, state: State, lr: float) -> None:
    """Gradient ascent."""
    state.x += lr * worker.mean(worker.grad(state.x))


def top_k_without_memory(worker: Worker, state: State, lr: float) -> None:
    """Top-k of the gradients, which can point away from the optimum."""
    state.x -= lr * worker.mean(worker.compress(worker.grad(state.x)))


def scaffold_with_wrong_sign(worker: Worker, state: State, lr: float) -> None:
    """A correction that doubles the drift."""
    y = state.x - lr * (worker.grad(state.x) + state.h)
    state.x = worker.mean(y)
    state.h += (state.x - y) / lr


def weight_decay(worker: Worker, state: State, lr: float) -> None:
    """SGD, which converges to another point."""
    state.x -= lr * (worker.mean(worker.grad(state.x)) + 0.01 * state.x)


def late_turn(worker: Worker, state: State, lr: float) -> None:
    """SGD, which turns uphill after a billion rounds."""
    sign = -1 if worker.round < 10**9 else 1
    state.x += sign * lr * worker.mean(worker.grad(state.x))


# In every class of losses, some function defeats each of these.
DEFEATED = uphill, top_k_without_memory, scaffold_with_wrong_sign, weight_decay, late_turn


def _wrong_rules() -> Iterator[str]:
    """Yield the rules that get a proof, although some function of the class defeats them."""
    cases = {function.__name__: (_question(function), STEP_SIZE) for function in DEFEATED}
    heavy_ball = _question(partial(survey.momentum, beta=POLYAK_BETA), L=POLYAK_CONDITION, mu=1)
    cases[f"Polyak's tuning at L / mu = {POLYAK_CONDITION}"] = heavy_ball, POLYAK_STEP_SIZE
    stale = _question(RULES[STALE], mu=VARYING_DELAY_MU)
    cases[f"stale SGD at the step size {VARYING_DELAY_STEP_SIZE}"] = stale, VARYING_DELAY_STEP_SIZE

    for name, (question, step_size) in cases.items():
        try:
            if best_rate(question, step_size):
                yield f"{name} is proved"
        except NoProofError:
            continue
