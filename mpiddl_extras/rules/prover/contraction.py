"""The semidefinite program that finds a Lyapunov function V on strongly convex losses.

Its variables are the coefficients of V and a multiplier for each known fact. For a given rate, the
inequalities of `checker.statements` hold if these three quadratic forms are positive definite:

    start    -V(first state)                      - sum of multiplier * fact
    step     rate V(state) - E V(next state)      - sum of multiplier * fact
    end      V(state) - mean_i |x_i - x*|²        - sum of multiplier * fact

A fact may have a *constant*, such as sigma², which then enters the bound times the multiplier.
"""

from collections.abc import Iterator, Mapping
from typing import NamedTuple

import numpy as np
from scipy import sparse

from mpiddl_extras.rules.checker.check import Claim, Conditions, Inequality
from mpiddl_extras.rules.checker.facts import Fact
from mpiddl_extras.rules.checker.forms import NUMBER
from mpiddl_extras.rules.prover.solver import HUGE, BlockRows, SemidefiniteProgram
from theory.curves.algorithm import Array


class Proposal(NamedTuple):
    """A claim, and the value of what was minimized."""

    claim: Claim
    cost: float


class _Columns:
    """An inequality in floats: a row for each entry of a block, and a column for each form."""

    def __init__(self, inequality: Inequality, with_constants: bool) -> None:
        self.is_huge = [not with_constants and _bounds_vectors(fact) for fact in inequality.facts]
        kept = inequality.blocks.all_unknowns()
        for fact, is_huge in zip(inequality.facts, self.is_huge, strict=True):
            if is_huge:
                kept -= fact.form.unknowns()
        self.layout = BlockRows(inequality.blocks, kept)
        self.larger = self.layout.columns(inequality.larger)
        self.smaller = self.layout.columns(inequality.smaller)
        facts = self.layout.columns([fact.form for fact in inequality.facts])
        self.multipliers = np.hstack([facts, self.layout.free_columns(inequality.free_entries)])

        free = len(inequality.free_entries)
        self.is_huge += [False] * free
        self.is_nonnegative = [not fact.is_equality for fact in inequality.facts] + [False] * free
        self.constants = [fact.constant for fact in inequality.facts] + [""] * free


def _bounds_vectors(fact: Fact) -> bool:
    """Return whether a constant bounds only vectors in this fact, as sigma² does the noise."""
    return bool(fact.constant) and not fact.form.part(NUMBER)


class ContractionProgram:
    """The search for the evidence of `conditions`: V's coefficients, and then all multipliers.

    Only `with_constants` can it minimize a bound. Without, it leaves out the unknowns that a
    constant bounds, such as the noise: a huge multiplier of that bound outweighs all their terms.
    """

    def __init__(self, conditions: Conditions, with_constants: bool) -> None:
        self._conditions = conditions
        self._terms = len(conditions.step.larger)
        inequalities = conditions.start, conditions.step, conditions.end
        self._columns = [_Columns(inequality, with_constants) for inequality in inequalities]
        start, step, end = self._columns
        of_lyapunov = [False] * self._terms
        self._is_nonnegative = np.array(
            of_lyapunov + start.is_nonnegative + step.is_nonnegative + end.is_nonnegative
        )
        self._is_huge = np.array(of_lyapunov + start.is_huge + step.is_huge + end.is_huge)

    def with_rate(self, rate: float) -> Claim | None:
        """Return some evidence for a rate."""
        solution = self._program(rate).with_largest_margin()
        return None if solution is None else self._claim(rate, solution)

    def with_least_bound(
        self, rate: float, start_weight: float, values: Mapping[str, float]
    ) -> Iterator[Proposal]:
        """Yield evidence with the least start_weight * start + floor, for each of the margins."""
        # The constants of a step are added in every round: 1 + rate + rate² + ... = 1 / (1 - rate).
        costs = np.zeros(self._terms)
        for columns, weight in zip(self._columns, (start_weight, 1 / (1 - rate), 1), strict=True):
            costs = np.r_[costs, [weight * values.get(name, 0) for name in columns.constants]]
        for solution in self._program(rate).with_least_cost(costs * (1 - rate)):
            yield Proposal(self._claim(rate, solution), float(costs @ solution))

    def _program(self, rate: float) -> SemidefiniteProgram:
        start, step, end = self._columns
        lyapunov = np.vstack([-start.smaller, rate * step.larger - step.smaller, end.larger])
        facts = [sparse.csc_array(-columns.multipliers) for columns in self._columns]
        matrix = sparse.hstack([sparse.csc_array(lyapunov), sparse.block_diag(facts)], format="csc")
        # The squared distance is the left side of `end`, and has no variable.
        distance = np.r_[0 * start.layout.identity, 0 * step.layout.identity, end.smaller[:, 0]]
        layouts = [columns.layout for columns in self._columns]
        return SemidefiniteProgram(layouts, matrix, distance, self._is_nonnegative)

    def _claim(self, rate: float, solution: Array) -> Claim:
        numbers = np.where(self._is_huge, HUGE, solution)
        start, step, _ = self._columns
        ends = np.cumsum([self._terms, len(start.constants), len(step.constants)])
        lyapunov, *multipliers = (part.tolist() for part in np.split(numbers, ends))
        conditions = self._conditions
        return Claim(conditions.step_size, conditions.smallest_step, rate, lyapunov, multipliers)
