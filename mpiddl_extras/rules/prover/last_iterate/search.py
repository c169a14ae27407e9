"""The search for a bound on the last iterate: its step size, and its decay.

`theorem` defines the decay.
"""

from contextlib import suppress
from fractions import Fraction

from mpiddl_extras.rules.checker.errors import NoProofError
from mpiddl_extras.rules.prover.descent.search import (
    USUAL_SHARE,
    expected_lag,
    feasible_limit,
    least_claim,
)
from mpiddl_extras.rules.prover.descent.theorem import DescentQuestion
from mpiddl_extras.rules.prover.last_iterate.theorem import LastIterateBound, LastIterateQuestion
from mpiddl_extras.rules.prover.theorem import round_down
from mpiddl_extras.rules.prover.wording import no_bound_text, no_step_size_text

# Of the largest step size of `descent`; tried in turn. Heavy momentum needs the small ones.
STEP_SHARES = (1 / 2, 1 / 4, 1 / 16, 1 / 64, 1 / 512)
TINY_SHARE = 0.01  # of the default step size; below it, the solver's margins spoil the constants
# Of L times the step of z. With the first, the theorem admits mu up to about L / 10 at its largest
# step size. A larger decay would make its constants worse.
DECAY_SHARES = (1 / 10, 1 / 64)
GOOD_SPEED = 1 / 2  # as a share of the textbook's rate for plain SGD with the steps of z


def find_last_iterate_bound(question: DescentQuestion, step_size: float | None) -> LastIterateBound:
    """Return a bound that holds at `step_size`, if one is given, or raise NoProofError."""
    limit = None
    try:
        limit = feasible_limit(question)
    except NoProofError:
        if not step_size:  # else the refusal is about other step sizes
            raise

    steps = [round_down(limit * share, 2) for share in STEP_SHARES] if limit else []
    default_step = max(steps, default=0)
    if step_size:  # a bound up to a larger step size serves it too
        larger = [step for step in steps if step > step_size]
        is_tiny = step_size < TINY_SHARE * default_step
        steps = [*larger, step_size] if is_tiny else [step_size, *larger]
    if not steps:
        raise NoProofError(no_step_size_text(question))
    lag = expected_lag(question, limit or steps[0])

    # Only a bound for all smaller step sizes has an order, so that is sought first.
    for for_smaller_steps in True, False:
        for step in steps:
            with suppress(NoProofError):  # a rule that inspects lr may be refused at this one
                # A small step size of the user's need not lower the limit of mu lr.
                stretch = max(1, default_step / step) if step == step_size else 1
                bound = bound_at(question, step, for_smaller_steps, lag, stretch)
                if bound and bound.holds_at(step_size or step):
                    return bound
    raise NoProofError(no_bound_text(step_size) if step_size else no_step_size_text(question))


def bound_at(
    question: DescentQuestion,
    step_size: float,
    for_smaller_steps: bool = True,
    lag: float = 1,
    stretch: float = 1,
) -> LastIterateBound | None:
    """Return the least bound at the first decay that has a good rate, or else the fastest.

    The decays are those for `stretch` times the step size.
    """
    algorithm, plan = question.planned(step_size)
    if plan.z.speed <= 0 or for_smaller_steps and not algorithm.is_scalable:
        return None

    step_of_z = min(plan.z.speed * question.assumptions.L * stretch, 1)
    decays = [round_down(step_of_z * share, 2) for share in DECAY_SHARES]
    if len(plan.template.coordinates) == 1 and not question.assumptions.is_convex:
        decays[0] = 1  # the state is z alone, and f(z) - f* will do as V

    share = USUAL_SHARE if for_smaller_steps else 1
    bounds = []
    for decay in decays:
        decaying = LastIterateQuestion(question, Fraction(str(decay)))
        if claim := least_claim(decaying, step_size, for_smaller_steps, share, lag):
            bounds.append(LastIterateBound(decaying, claim))
            if bounds[-1].speed * step_size >= GOOD_SPEED * plan.z.speed:
                break
    return max(bounds, key=lambda bound: bound.speed, default=None)
