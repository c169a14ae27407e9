"""Checks of the prover on nonconvex and convex losses."""

from collections.abc import Iterator
from dataclasses import replace
from fractions import Fraction
from functools import partial
from itertools import islice, product

import numpy as np

from mpiddl.rules import survey
from mpiddl_extras.rules.checker.errors import NoProofError
from mpiddl_extras.rules.checker.levels import DescentClaim
from mpiddl_extras.rules.prover.descent.search import largest_step, least_bound
from mpiddl_extras.rules.prover.descent.theorem import DescentQuestion, ProvedBound
from mpiddl_extras.rules.prover.result import CONVEX
from mpiddl_extras.rules.prover.theorem import round_down
from mpiddl_extras.rules.runs.prove import question_of
from mpiddl_extras.rules.runtime.isolation import RuleFunction
from mpiddl_extras.rules.runtime.recording import Worker
from mpiddl_extras.rules.runtime.state import State
from mpiddl_extras.rules.runtime.tracing import Rule
from tests.mpiddl_extras.rules.prover import strongly_convex_checks
from tests.mpiddl_extras.rules.prover.descent_trials import HardLosses, measures
from tests.mpiddl_extras.rules.prover.strongly_convex_checks import (
    OPTIONS,
    RULES,
    STANDARD_ERRORS,
    WRONG_RULES,
)

WITHOUT_PROOF = {("ef21", CONVEX)}  # it has no virtual iterate that moves by gradient steps
QUICK_STEP_SIZE = 0.004  # at which every rule has a bound
ROUNDS = 48
TRIALS = (  # sigma, the shift of the workers' gradients, runs
    (1, 0.1, 24),
    (0, 1, 4),
    (0, 0, 4),
)
STEP_SHARES = (1, 0.2)  # of a claim's step size, at which it is tried


def failures(name: str, losses: str, quick: bool = False) -> list[str]:
    """Return what went wrong with one of RULES, or WRONG_RULES. `quick` tries one step size."""
    found = _wrong_rules(losses) if name == WRONG_RULES else _rule(name, losses, quick)
    return [f"{name} on {losses} losses: {failure}" for failure in found]


def question_about(function: RuleFunction, losses: str) -> DescentQuestion:
    """Return the question with the default options."""
    question = question_of("rule", function, OPTIONS | {"losses": losses, "mu": 0})
    return DescentQuestion(question.rule, question.n, question.assumptions)


def _rule(name: str, losses: str, quick: bool) -> Iterator[str]:
    question = question_about(RULES[name], losses)
    largest = None if quick else largest_step(question)
    step_size = round_down(largest.step_size / 2, 2) if largest else QUICK_STEP_SIZE
    claim = least_bound(question, step_size)
    if claim is None or not claim.covers_smaller_steps or not (quick or largest):
        yield "no bound was found for all smaller step sizes"
        return

    # Runs stay below the bounds, unless they break an assumption.
    for tried in filter(None, (claim, largest)):
        if (excess := largest_excess(ProvedBound(question, tried), question.rule)) > 1:
            yield f"runs on a hard function reach {excess:.3g} times the bound"
    if (
        name == strongly_convex_checks.STALE and largest
    ):  # at the quick step size, delays do no harm
        late = question_about(strongly_convex_checks.BEYOND_LIMIT, losses).rule
        if largest_excess(ProvedBound(question, claim), late) <= 1:
            yield strongly_convex_checks.UNNOTICED_DELAYS

    for change, other_question, other_claim in tamperings(question, claim, losses):
        if other_question.accepts(other_claim):
            yield f"its certificate is accepted with {change}"


def largest_excess(bound: ProvedBound, rule: Rule) -> float:
    """Return the largest ratio of runs to the bound, less what chance explains.

    The `rule` can be another than the bound's, as a negative control.
    """
    rounds = np.arange(1, ROUNDS + 1)[:, None]
    shares = STEP_SHARES if bound.covers_smaller_steps else (1,)
    ratios = []
    for (sigma, shift, runs), share in product(TRIALS, shares):
        step_size = bound.step_size * share
        losses = HardLosses(bound, sigma, shift)
        measured = list(islice(measures(rule, bound, losses, step_size, runs), ROUNDS))

        # The bound is on the mean over the first T rounds, for each T.
        means = np.cumsum(measured, axis=0) / rounds[..., None]  # (rounds, problems, runs)
        least = means.mean(axis=-1) - STANDARD_ERRORS * means.std(axis=-1, ddof=1) / np.sqrt(runs)
        constants = losses.constants(bound.needs_similar_data)
        ratios.append(least / bound.at(step_size, rounds, sigma, **constants))
    return float(np.max(ratios))


def tamperings(
    question: DescentQuestion, claim: DescentClaim, losses: str
) -> Iterator[tuple[str, DescentQuestion, DescentClaim]]:
    """Yield changes after which the certificate of a least bound must be rejected."""
    for field in "lyapunov", "start", "step":
        levels = []
        for level in claim.levels:
            halved = [number / 2 for number in getattr(level, field)]
            levels.append(level._replace(**{field: halved}))
        yield f"half of the numbers of {field}", question, claim._replace(levels=levels)

    first, _, last = claim.levels
    yield "a better order", question, claim._replace(levels=[first, first, last])
    yield "no sharper facts", question, claim._replace(sharper=[Fraction(0)] * len(claim.sharper))
    yield "a larger step size", question, claim._replace(step_size=2 * claim.step_size)

    # The same claim, for another question.
    steeper = replace(question.assumptions, L=question.assumptions.L * 2)
    yield "a larger L", DescentQuestion(question.rule, question.n, steeper), claim
    yield "another rule", question_about(strongly_convex_checks.uphill, losses), claim


def never_averages(worker: Worker, state: State, lr: float) -> None:
    """Each worker finds its own optimum."""
    state.x -= lr * worker.grad(state.x)


def leaky_feedback(worker: Worker, state: State, lr: float) -> None:
    """Error feedback that loses a tenth of its residual, which leaves a floor."""
    RULES["error_feedback"](worker, state, lr)
    state.residual *= 0.9


def _wrong_rules(losses: str) -> Iterator[str]:
    """Yield the rules that get a bound which vanishes, although some function defeats them."""
    functions = *strongly_convex_checks.DEFEATED, never_averages, leaky_feedback
    wrong: dict[str, RuleFunction] = {function.__name__: function for function in functions}
    wrong["undamped momentum"] = partial(survey.momentum, beta=1)

    # A refusal is right, and so is a bound that keeps a floor.
    for name, function in wrong.items():
        question = question_about(function, losses)
        try:
            claim = least_bound(question, QUICK_STEP_SIZE)
        except NoProofError:
            continue
        if claim and ProvedBound(question, claim).vanishes:
            yield f"{name} is proved"
