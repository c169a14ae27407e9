"""The bisection for the largest step size, which all classes of losses share."""

from collections.abc import Callable
from contextlib import suppress
from math import inf
from typing import Any

from mpiddl_extras.rules.checker.algorithm import read_algorithm
from mpiddl_extras.rules.checker.errors import NoProofError
from mpiddl_extras.rules.prover.theorem import BaseQuestion, round_down

MAX_DOUBLINGS = 12  # of the first step size that is tried
# Until one has a proof, the step size is divided by these in turn, by 2^20 in all. Few rules need
# the last ones, whose longer strides keep a failing search short.
DIVISORS = (2,) * 12 + (4, 8, 8)
SMALL_STEP = 1 / 64  # times 1 / L; a search for single step sizes rises from here


def first_step(question: BaseQuestion[Any, Any]) -> tuple[float, bool]:
    """Return the step size at which a search starts, and whether the rule is scalable.

    A rule that inspects its step size may be refused at some, as if it takes 1 / lr local steps.
    """
    natural = round_down(1 / question.assumptions.L)
    with suppress(NoProofError):
        if read_algorithm(question.rule, question.n, natural).is_scalable:
            return natural, True
    refusals = []
    for doublings in range(MAX_DOUBLINGS):
        step_size = round_down(natural * SMALL_STEP * 2**doublings)
        try:
            read_algorithm(question.rule, question.n, step_size)
        except NoProofError as refusal:
            refusals.append(refusal)
        else:
            return step_size, False
    raise refusals[0]


def rising_proofs[T](
    attempt: Callable[[float], T | None], first: float, resolution: float
) -> list[tuple[float, T]]:
    """Return the step sizes at which `attempt` found something, and what, in rising order.

    At most `resolution` times the last, it failed. A refusal of the `first` step size is raised;
    any other ends only that attempt.
    """
    proved: list[tuple[float, T]] = []
    failed = inf  # the least step size without a proof

    def try_at(step_size: float) -> None:
        nonlocal failed
        found = None
        try:
            found = attempt(step_size)
        except NoProofError:
            if step_size == first:
                raise

        if found is None:
            failed = step_size
        else:
            proved.append((step_size, found))

    # Go down until a step size has a proof.
    try_at(first)
    for divisor in DIVISORS:
        if not proved:
            try_at(round_down(failed / divisor))

    # Double it until one has none, and then bisect.
    while proved:
        largest, _ = proved[-1]
        if failed == inf:
            step_size = round_down(largest * 2)
            is_done = len(proved) > MAX_DOUBLINGS
        else:
            step_size = round_down((largest + failed) / 2)
            is_done = failed <= largest * resolution or step_size <= largest
        if is_done:
            break
        try_at(step_size)
    return proved
