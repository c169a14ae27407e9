"""What a certificate proves on nonconvex or convex losses. Every number comes from the checker.

`checker.descent` defines the measure, and `checker.levels` a claim and its summands.

The order follows from the powers of lr in the terms that do not fall with T:

- If one has no factor lr, the bound keeps a floor. Another proof might not.
- If only sigma² / n has the first power, and the bound holds for any n, the speed-up is linear.
- Otherwise the order is in T alone, although the rule may have a linear speed-up. The factors of a
  bound for one n may grow with n, and on a ring they do so quickly.

Its constants depend on the rule's options, the compressor and the graph. So may the number of
rounds from which the leading term dominates.

A certificate has bounds for several limits lr_1 < lr_2 < ..., and the first is printed. Where a
coefficient of bound k + 1 exceeds that of all earlier ones, `proof.bound` gains the excess, times
(lr / lr_k)^j with 0 <= j <= 12. That factor is positive, and at least 1 from lr_k on. So at each
step size, the sum is at least one of the bounds that hold there. The added terms are negligible at
the step sizes of a long run. `proof.bound_at_step` is the minimum of the two printed bounds.

In a printed virtual iterate, `stale#1[0]` is the last argument of the first stale read.
`stale#1[1]`, `stale#1[2]`, ... are its changes before that, the newest first.
"""

from collections.abc import Sequence
from fractions import Fraction
from functools import lru_cache
from math import inf, log
from typing import NamedTuple

from mpiddl_extras.rules.checker.algorithm import Algorithm, read_algorithm
from mpiddl_extras.rules.checker.descent import GAP
from mpiddl_extras.rules.checker.errors import RejectedError
from mpiddl_extras.rules.checker.factors import exact
from mpiddl_extras.rules.checker.facts import (
    DEVIATION_NOISE,
    HETEROGENEITY,
    MEAN_NOISE,
    NOISE,
    RADIUS,
    Assumptions,
)
from mpiddl_extras.rules.checker.levels import (
    DescentBound,
    DescentClaim,
    DescentConditions,
    Polynomial,
    Summand,
)
from mpiddl_extras.rules.prover.descent.plan import Plan, make_plan
from mpiddl_extras.rules.prover.theorem import BaseQuestion, round_up
from mpiddl_extras.rules.runtime.program import Key
from mpiddl_extras.rules.runtime.tracing import Rule
from theory.curves.algorithm import Array

# In `_joined`, a term gains the highest power of lr that enlarges it at most MAX_GROWTH-fold.
MAX_GROWTH = 32
MAX_EXTRA_POWER = 12

Summands = dict[Summand, dict[int, float]]  # for each, the factors of the powers of lr L


class DescentCertificate(NamedTuple):
    """The evidence for the `largest` step size, for a better `bound`, and for some `between` them.

    `at_step` is for the user's step size alone.
    """

    largest: DescentClaim | None = None
    bound: DescentClaim | None = None
    between: Sequence[DescentClaim] = ()
    at_step: DescentClaim | None = None


class DescentQuestion(BaseQuestion[DescentClaim, DescentBound]):
    """A question about nonconvex or convex losses."""

    def __init__(self, rule: Rule, n: int, assumptions: Assumptions) -> None:
        super().__init__(rule, n, assumptions)
        self.conditions = lru_cache(maxsize=None)(self._make_conditions)
        self.planned = lru_cache(maxsize=None)(self._planned)

    def _planned(self, step_size: float) -> tuple[Algorithm, Plan]:
        if not 0 < step_size < inf:
            raise RejectedError("its step size is not a positive number")
        self.tried_steps.add(step_size)
        algorithm = read_algorithm(self.rule, self.n, step_size)
        return algorithm, make_plan(algorithm, self.assumptions)

    def _make_conditions(self, step_size: float) -> tuple[DescentConditions, Plan]:
        algorithm, plan = self.planned(step_size)
        return DescentConditions(algorithm, self.assumptions, plan.template, plan.z.weights), plan

    def _check(self, claim: DescentClaim) -> DescentBound:
        conditions, _ = self.conditions(claim.step_size)
        return conditions.check(claim)


class RoundedBound:
    """The bound of one claim, with its factors rounded up, and what follows from its form.

    The constants of `summands` are Delta or R², sigma² / n, sigma² and zeta². Each has the factors
    of 1, lr L and (lr L)², by their power.
    """

    def __init__(self, question: DescentQuestion, claim: DescentClaim) -> None:
        exact_bound = question.check(claim)
        self.question = question
        self.step_size = claim.step_size
        self.covers_smaller_steps = claim.covers_smaller_steps
        self.holds_for_any_n = question.is_for_any_n(claim.step_size)
        self._conditions, _ = question.conditions(claim.step_size)

        self.summands: Summands = {}
        for summand, polynomial in exact_bound.items():
            # sigma² (1 - 1 / n) becomes a multiple of sigma²; for any n it is at most sigma².
            if summand.constant == DEVIATION_NOISE:
                summand = summand._replace(constant=NOISE)
                if not self.holds_for_any_n:
                    polynomial *= 1 - Fraction(1, question.n)
            if not self.covers_smaller_steps:  # then lr L is a number
                scaled_step = exact(self.step_size) * question.assumptions.L
                terms = (factor * scaled_step**power for power, factor in polynomial.items())
                polynomial = Polynomial({0: sum(terms, Fraction(0))})
            self.summands[summand] = {
                k: round_up(factor) for k, factor in sorted(polynomial.items())
            }

    @property
    def needs_similar_data(self) -> bool:
        """Whether it uses a bound on the heterogeneity at other points than x0."""
        return any(
            summand.constant == HETEROGENEITY and not summand.is_from_start
            for summand in self.summands
        )

    def holds_at(self, step_size: float) -> bool:
        """Return whether it is proved for that step size."""
        return (
            step_size == self.step_size or step_size < self.step_size and self.covers_smaller_steps
        )

    def floor(self, order: int) -> dict[str, float]:
        """Return the factor of each constant in the terms with lr^order that T does not reduce."""
        L = float(self.question.assumptions.L)
        return {
            summand.constant: factors[order - summand.power] * L ** (order - summand.power)
            for summand, factors in self.summands.items()
            if not summand.is_from_start and order - summand.power in factors
        }

    @property
    def vanishes(self) -> bool:
        """Whether a small step size and many rounds make it as small as one likes."""
        return self.covers_smaller_steps and not self.floor(order=0)

    @property
    def has_linear_speedup(self) -> bool:
        """Whether it vanishes, holds for any n, and only sigma² / n has the first power of lr."""
        return self.vanishes and self.holds_for_any_n and set(self.floor(order=1)) == {MEAN_NOISE}

    def virtual_iterate(self) -> dict[Key, tuple[Fraction, int]]:
        """Return the point at which it measures, as a factor and a power of lr for each name."""
        return self._conditions.descent.virtual_iterate()


class ProvedBound(RoundedBound):
    """A bound on the mean of the measure over T rounds."""

    def at(
        self, lr: float, rounds: Array, sigma: float, zeta: Array, Delta: Array = 0, R: Array = 0
    ) -> Array:
        """Return its value at a step size where it holds. Arrays are broadcast."""
        assert self.holds_at(lr)
        values = {GAP: Delta, RADIUS: R**2, HETEROGENEITY: zeta**2, NOISE: sigma**2}
        values[MEAN_NOISE] = sigma**2 / self.question.n
        scaled_step = lr * float(self.question.assumptions.L)
        total = 0.0
        for summand, factors in self.summands.items():
            polynomial = sum(factor * scaled_step**power for power, factor in factors.items())
            term = polynomial * lr**summand.power * values[summand.constant]
            total = total + (term / rounds if summand.is_from_start else term)
        return total

    def virtual_iterate(self) -> dict[Key, tuple[Fraction, int]]:
        """Return the point at which it measures: on nonconvex losses, the mean model."""
        if self.question.assumptions.is_convex:
            return super().virtual_iterate()
        return {"x": (Fraction(1), 0)}


class SublinearConvergence:
    """The results of a certificate, which is checked first. What it does not prove is None.

    `step_sizes` is a range in which all step sizes are proved; it may be a single number. `pieces`
    are `bound`, which is for `step_size`, and bounds at the same point for more step sizes.
    `at_step` is for one step size alone. `bounds` are all on which a printed sentence rests, and
    whose assumptions must be stated.
    """

    def __init__(self, question: DescentQuestion, certificate: DescentCertificate) -> None:
        self.question = question
        self.certificate = certificate
        self.bound = ProvedBound(question, certificate.bound) if certificate.bound else None
        self.step_size = self.bound.step_size if self.bound else None

        # The weaker bounds for larger step sizes.
        self.step_sizes = None
        others = [ProvedBound(question, claim) for claim in certificate.between]
        if largest := certificate.largest:
            others.append(ProvedBound(question, largest))
            smallest = 0.0 if largest.covers_smaller_steps else largest.step_size
            self.step_sizes = smallest, largest.step_size
        self.pieces = _pieces(self.bound, others) if self.bound else []
        self.bounds = [*self.pieces[:1], *others]

        self.at_step = None
        if certificate.at_step:
            self.at_step = ProvedBound(question, certificate.at_step)
            if not self.bound or self.at_step.virtual_iterate() != self.bound.virtual_iterate():
                raise RejectedError("its bounds are not about the same point")
            self.bounds.append(self.at_step)

    @property
    def holds_for_any_n(self) -> bool:
        """Whether all its bounds do."""
        return all(bound.holds_for_any_n for bound in self.bounds)

    @property
    def needs_similar_data(self) -> bool:
        """Whether a bound uses a bound on the heterogeneity at other points than x0."""
        return any(bound.needs_similar_data for bound in self.bounds)

    @property
    def has_linear_speedup(self) -> bool:
        """Whether the printed bound has one, and all others hold for any n too."""
        return self.bound is not None and self.bound.has_linear_speedup and self.holds_for_any_n

    def bounds_for(self, step_size: float) -> list[ProvedBound]:
        """Return the first piece that covers a step size, and the bound for that step alone."""
        bounds = [piece for piece in self.pieces if piece.holds_at(step_size)][:1]
        if self.at_step and self.at_step.holds_at(step_size):
            bounds.append(self.at_step)
        return bounds

    def for_all_steps(self) -> Summands | None:
        """Return one bound for all `step_sizes`, if the pieces cover them from 0 on."""
        if not self.step_sizes or not all(piece.covers_smaller_steps for piece in self.pieces):
            return None
        _, largest = self.step_sizes
        is_covered = any(piece.holds_at(largest) for piece in self.pieces)
        return _joined(self.pieces) if is_covered else None


def _pieces(bound: ProvedBound, others: Sequence[ProvedBound]) -> list[ProvedBound]:
    """Return `bound`, and those others that bound the same measure at a further step size."""
    pieces = [bound]
    for other in others:
        is_new = not any(piece.holds_at(other.step_size) for piece in pieces)
        if is_new and other.virtual_iterate() == bound.virtual_iterate():
            pieces.append(other)
    return pieces


def _joined(pieces: Sequence[ProvedBound]) -> Summands:
    """Return the first of some bounds with rising limits, plus terms that make it hold to the last.

    Where a factor of the next bound exceeds all earlier ones, the excess is added, times a power of
    lr / limit. That is at least 1 above the limit so far, and vanishes quickly below it.
    """
    first = pieces[0]
    joined = {summand: dict(factors) for summand, factors in first.summands.items()}

    for count, piece in enumerate(pieces[1:], 1):
        earlier = pieces[:count]
        limit = earlier[-1].step_size

        # (lr / limit)^extra_power = (lr L)^extra_power / scale
        extra_power = min(int(log(MAX_GROWTH) / log(piece.step_size / limit)), MAX_EXTRA_POWER)
        scale = (exact(limit) * first.question.assumptions.L) ** extra_power

        for summand, factors in piece.summands.items():
            for power, factor in factors.items():
                covered = max(bound.summands.get(summand, {}).get(power, 0) for bound in earlier)
                if factor > covered:
                    terms = joined.setdefault(summand, {})
                    excess = round_up((exact(factor) - exact(covered)) / scale)
                    terms[power + extra_power] = terms.get(power + extra_power, 0) + excess
    return joined
