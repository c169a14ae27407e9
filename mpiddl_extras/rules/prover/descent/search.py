"""The search on nonconvex or convex losses: the largest step size, and the choice of a bound.

A *claim* is the solver's evidence for a bound, at one step size or also at all smaller ones. The
latter needs a *scalable* rule, for which scaling the step size is the same as scaling the losses.
`program` lists the other terms, such as z, level and measure.
"""

from contextlib import suppress
from functools import partial
from math import sqrt

from mpiddl_extras.rules.checker.descent import FIRST_GRADIENT, GAP
from mpiddl_extras.rules.checker.errors import NoProofError
from mpiddl_extras.rules.checker.facts import DEVIATION_NOISE, HETEROGENEITY, MEAN_NOISE, RADIUS
from mpiddl_extras.rules.checker.levels import DescentClaim
from mpiddl_extras.rules.prover.descent.program import DescentProgram
from mpiddl_extras.rules.prover.descent.theorem import (
    DescentCertificate,
    DescentQuestion,
)
from mpiddl_extras.rules.prover.solver import MARGINS
from mpiddl_extras.rules.prover.step_sizes import first_step, rising_proofs
from mpiddl_extras.rules.prover.theorem import round_down

STEP_RESOLUTION = 1.02  # the ratio of a step size without a proof to the largest with one
RETREATS = (1, 0.97, 0.9, 0.7, 0.5, 0.25, 0.05)  # of that step size, at which a bound is sought
BETWEEN = (0.5, 0.8)  # shares of the largest step size; near it, the constants grow without limit
MIN_STEP_RATIO = 1.15  # of such a step size to that of the printed bound; a nearer one adds little
# A bound is made least at a share of its step size: where a long run would use it, or where only
# the bound of the largest step size holds.
USUAL_SHARE = 0.1
LARGE_SHARE = 0.75
SHORT_STEP = 1 / 25  # times 1 / L; a rule with a lower limit needs a scaled program
START_WEIGHT = 0.01  # of the gradients at x0, which are divided by T


def find_descent_certificate(
    question: DescentQuestion, step_size: float | None
) -> DescentCertificate:
    """Return what can be proved; the default step size is half of the largest."""
    try:
        largest = largest_step(question)
    except NoProofError:
        if not step_size:
            raise
        largest = None  # the refusal is about other step sizes
    limit = largest.step_size if largest else step_size
    if not limit:
        return DescentCertificate()
    lag = expected_lag(question, limit)

    # The bound to print, which should cover all smaller step sizes.
    bound = largest
    if step_size:
        bound = least_bound(question, step_size, lag)
    else:
        with suppress(NoProofError):
            bound = least_bound(question, round_down(limit / 2, 2), lag) or largest

    # Where only one of the two claims covers the step size and all smaller ones, it serves as both.
    if largest and largest.covers_smaller_steps and (step_size or 0) <= largest.step_size:
        if bound is None or not bound.covers_smaller_steps:
            bound = largest
    elif bound and (largest is None or bound.covers_smaller_steps):
        largest = bound
    if not (bound and largest and bound.covers_smaller_steps):
        return DescentCertificate(largest, bound)

    # Bounds for larger step sizes, and for the user's alone.
    between = []
    for share in BETWEEN:
        step = round_down(largest.step_size * share)
        if step > bound.step_size * MIN_STEP_RATIO:
            claim = least_claim(question, step, for_smaller_steps=True, share=USUAL_SHARE, lag=lag)
            if claim:
                between.append(claim)

    at_step = None
    if step_size:
        at_step = least_claim(question, step_size, for_smaller_steps=False, share=1, lag=lag)
    return DescentCertificate(largest, bound, between, at_step)


def feasible_limit(question: DescentQuestion) -> float | None:
    """Return the largest single step size at which the solver expects a claim. None is checked."""
    first, _ = first_step(question)
    feasible = rising_proofs(partial(_is_feasible, question), first, STEP_RESOLUTION)
    return max((step_size for step_size, _ in feasible), default=None)


def largest_step(question: DescentQuestion) -> DescentClaim | None:
    """Return a claim with the largest step size that was found.

    The bisection asks for single step sizes, which is faster, and mostly ends at the same limit.
    """
    limit = feasible_limit(question)
    if limit is None:
        return None

    _, is_scalable = first_step(question)
    lag = expected_lag(question, limit)
    for for_smaller_steps in (True, False) if is_scalable else (False,):
        for share in RETREATS:
            step_size = round_down(limit * share)
            if claim := least_claim(
                question, step_size, for_smaller_steps, LARGE_SHARE, lag, MARGINS[1:]
            ):
                return claim
    return None


def expected_lag(question: DescentQuestion, limit: float) -> float:
    """Return how many steps the state is expected to lag behind z, at the step size `limit`.

    Strong compression and slow gossip hold many updates back, and so allow only short steps. At the
    largest step size, the lag is between 1 step and 1 / (speed L) steps, where a round moves z by
    speed times the gradient. The geometric mean of the two suits the solver best.
    """
    _, plan = question.planned(limit)
    if plan.z.order == 0:  # then z does not run ahead by what is held back
        return 1
    step = float(plan.z.speed * question.assumptions.L)
    return 1 / sqrt(step) if 0 < step < SHORT_STEP else 1


def _is_feasible(question: DescentQuestion, step_size: float) -> bool | None:
    conditions, plan = question.conditions(step_size)
    program = DescentProgram(
        conditions,
        plan,
        for_smaller_steps=False,
        with_constants=False,
        lag=expected_lag(question, step_size),
    )
    return program.is_feasible() or None


def least_bound(question: DescentQuestion, step_size: float, lag: float = 1) -> DescentClaim | None:
    """Return a claim for all step sizes up to this one or, failing that, for this one alone."""
    conditions, _ = question.conditions(step_size)
    if conditions.algorithm.is_scalable:
        claim = least_claim(question, step_size, for_smaller_steps=True, share=USUAL_SHARE, lag=lag)
        if claim:
            return claim
    return least_claim(question, step_size, for_smaller_steps=False, share=1, lag=lag)


def least_claim(
    question: DescentQuestion,
    step_size: float,
    for_smaller_steps: bool,
    share: float,
    lag: float,
    margins: tuple[float, ...] = MARGINS,
) -> DescentClaim | None:
    """Return the least bound for a run so long that this share of the step size would suit SGD."""
    conditions, plan = question.conditions(step_size)
    L = float(question.assumptions.L)
    speed = abs(float(plan.z.speed))

    # The noise is 1, and R² / T or Delta / T is such that SGD's two terms balance at that share.
    values = dict.fromkeys((MEAN_NOISE, DEVIATION_NOISE, HETEROGENEITY), 1.0)
    values[FIRST_GRADIENT] = START_WEIGHT
    if question.assumptions.is_convex:
        values[RADIUS] = speed * step_size
        values[GAP] = values[RADIUS] * share * L / 2
    else:
        values[GAP] = speed * share * step_size * L / 2
        if plan.z.order == 0:  # a floor that no step size reduces would outweigh all else
            values[GAP] = speed / 2

    program = DescentProgram(conditions, plan, for_smaller_steps, with_constants=True, lag=lag)
    return question.first_accepted(program.with_least_bound(values, share, margins))
