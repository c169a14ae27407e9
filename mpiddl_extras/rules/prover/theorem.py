"""What a certificate proves. Every number here comes from the checker, and is rounded safely.

The number n of workers enters the inequalities only through the rule's own factors, the graph, a
sample, and the mean of independent compression errors. The noise enters through the constants
sigma² / n and sigma² (1 - 1 / n), whose values the check never uses. So a certificate is valid for
every n if the rule can be traced without access to n, to a graph or to a sample, and no worker
compresses on its own without bias.

Of a graph, the check uses only an interval around its eigenvalues. For a theorem about a given
interval, within (-1, 1), the rule is traced with one matrix that has an eigenvalue at each end. The
fact about the mean of compression errors is then left out, and strongly convex losses get the two
constants of the noise too. So only the rule's own factors and samples can still depend on n.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from decimal import ROUND_CEILING, ROUND_FLOOR, Context
from fractions import Fraction
from functools import lru_cache
from math import inf, nextafter
from typing import NamedTuple

from mpiddl_extras.rules.checker.algorithm import read_algorithm
from mpiddl_extras.rules.checker.check import Bound, Claim, Conditions, Constants
from mpiddl_extras.rules.checker.errors import RejectedError
from mpiddl_extras.rules.checker.facts import (
    DEVIATION_NOISE,
    HETEROGENEITY,
    MEAN_NOISE,
    NOISE,
    Assumptions,
)
from mpiddl_extras.rules.checker.reading import reads_workers
from mpiddl_extras.rules.prover.template import make_template
from mpiddl_extras.rules.runtime.tracing import Rule

DIGITS = 3  # of a printed constant


def round_up(value: Fraction | float, digits: int = DIGITS) -> float:
    """Return the least number with that many significant digits that is not smaller."""
    return _rounded(value, Context(digits, ROUND_CEILING))


def round_down(value: Fraction | float, digits: int = DIGITS) -> float:
    """Return the largest number with that many significant digits that is not larger."""
    return _rounded(value, Context(digits, ROUND_FLOOR))


def _rounded(value: Fraction | float, context: Context) -> float:
    fraction = Fraction(str(value))
    return float(context.divide(fraction.numerator, fraction.denominator))


def for_workers(factors: Constants, n: int) -> Constants:
    """Return the factors of a bound on n workers, with all its noise as one multiple of sigma²."""
    joined = dict(factors)
    of_mean = joined.pop(MEAN_NOISE, 0) * Fraction(1, n)
    of_deviation = joined.pop(DEVIATION_NOISE, 0) * Fraction(n - 1, n)
    joined[NOISE] = joined.get(NOISE, 0) + of_mean + of_deviation
    return joined


class Certificate(NamedTuple):
    """The evidence for a range of step sizes, and for the rest at one step size.

    The claims in `steps` cover the range. `rate` is the claim with the best rate, `bound` the one
    that is printed, and `floors` those with the least factors of sigma² and zeta².
    """

    steps: Sequence[Claim] = ()
    rate: Claim | None = None
    bound: Claim | None = None
    floors: Sequence[Claim] = ()


class BaseQuestion[ClaimType, BoundType](ABC):
    """A rule on n workers, under some assumptions. It checks each claim about them only once."""

    def __init__(self, rule: Rule, n: int, assumptions: Assumptions) -> None:
        self.rule = rule
        self.n = n
        self.assumptions = assumptions
        self.tried_steps: set[float] = set()  # for the message if none has a proof
        self._checked: list[tuple[ClaimType, BoundType]] = []

    @abstractmethod
    def _check(self, claim: ClaimType) -> BoundType:
        """Hand a claim to the checker."""

    def check(self, claim: ClaimType) -> BoundType:
        """Return the bound that a claim proves, or raise RejectedError."""
        for earlier, bound in self._checked:
            if earlier is claim:
                return bound
        bound = self._check(claim)
        self._checked.append((claim, bound))
        return bound

    def accepts(self, claim: ClaimType) -> bool:
        """Return whether a claim passes the exact check."""
        try:
            self.check(claim)
        except RejectedError:
            return False
        return True

    def first_accepted(self, claims: Iterable[ClaimType | None]) -> ClaimType | None:
        """Return the first claim that passes the exact check; later ones are not asked for."""
        return next((claim for claim in claims if claim and self.accepts(claim)), None)

    def is_for_any_n(self, step_size: float) -> bool:
        """Return whether no inequality of a proof depends on the number of workers."""
        if self.n == 1:  # one worker has no deviation, so a proof for it says nothing about more
            return False
        if self.assumptions.eigenvalues:
            return not reads_workers(self.rule, self.n, step_size, counts_gossip=False)

        # Otherwise a fact may say that the mean of independent errors has 1 / n of their variance.
        if self.assumptions.mu:
            return False
        for call in read_algorithm(self.rule, self.n, step_size).instructions:
            if call.compressor and call.compressor.is_unbiased and not call.is_shared:
                return False
        return not reads_workers(self.rule, self.n, step_size)


class Question(BaseQuestion[Claim, Bound]):
    """A question about strongly convex losses."""

    def __init__(self, rule: Rule, n: int, assumptions: Assumptions) -> None:
        super().__init__(rule, n, assumptions)
        self.conditions = lru_cache(maxsize=None)(self._make_conditions)

    def _make_conditions(self, smallest_step: float, step_size: float) -> Conditions:
        self.tried_steps.add(step_size)
        steps = smallest_step, step_size
        return Conditions(self.rule, self.n, self.assumptions, steps, make_template)

    def _check(self, claim: Claim) -> Bound:
        return self.conditions(claim.smallest_step, claim.step_size).check(claim)


class LinearConvergence:
    """The results of a certificate, which is checked first. What it does not prove is None.

    `step_sizes` is a range in which all step sizes are proved; it may be a single number. The rest
    holds at `step_size`. `bounds` are `bound` and those with the least floors. Each holds at every
    round, so their minimum does too.
    """

    def __init__(self, question: Question, certificate: Certificate) -> None:
        self.question = question
        self.certificate = certificate

        for claim in certificate.steps:
            question.check(claim)
        self.step_sizes = _joined(certificate.steps)

        # The claim of the rate sets the step size, which all bounds must share.
        self.step_size = None
        self.rate = None
        if certificate.rate:
            question.check(certificate.rate)
            self.step_size = certificate.rate.step_size
            self.rate = certificate.rate.rate

        self.bound = self._at_step_size(certificate.bound) if certificate.bound else None
        self.bounds = [self._at_step_size(claim) for claim in certificate.floors]
        if self.bound:
            self.bounds.insert(0, self.bound)

    @property
    def holds_for_any_n(self) -> bool:
        """Whether all its claims do."""
        claims = [*self.certificate.steps, self.certificate.rate]
        return all(self.question.is_for_any_n(claim.step_size) for claim in claims if claim)

    @property
    def noise_floor(self) -> float | None:
        """The least factor of sigma² in a floor on n workers. That floor may also hold zeta²."""
        return self._least_floor(NOISE)

    @property
    def bias(self) -> float | None:
        """The least factor of zeta² in a floor. That floor may also hold sigma²."""
        return self._least_floor(HETEROGENEITY)

    def _least_floor(self, constant: str) -> float | None:
        floors = [for_workers(bound.floor, self.question.n) for bound in self.bounds]
        factors = [floor.get(constant, Fraction(0)) for floor in floors]
        return round_up(min(factors)) if factors else None

    def _at_step_size(self, claim: Claim) -> Bound:
        if claim.step_size != self.step_size:
            raise RejectedError("its rate and its bound are for different step sizes")
        return self.question.check(claim)


def _joined(claims: Sequence[Claim]) -> tuple[float, float] | None:
    """Return the range that the claims cover without a hole, from the largest step size down."""
    if not claims:
        return None
    smallest = largest = max(claim.step_size for claim in claims)
    for claim in sorted(claims, key=lambda claim: -claim.step_size):
        if claim.step_size >= smallest:
            smallest = min(smallest, claim.smallest_step)
    return smallest, largest


@dataclass(frozen=True)
class NumericBound:
    """E mean_i |x_i - x*|² <= rate^t start + floor after t rounds."""

    rate: float
    start: float
    floor: float

    @classmethod
    def of(cls, bound: Bound, values: Mapping[str, float]) -> NumericBound:
        """Return the bound for some values of its constants."""

        def total(factors: Constants) -> Fraction:
            terms = [factor * Fraction(values[name]) for name, factor in factors.items()]
            return sum(terms, Fraction(0))

        start = total(bound.start)
        floor = total(bound.floor)
        return cls(nextafter(bound.rate, inf), round_up(start, 6), round_up(floor, 6))

    def at(self, rounds: int) -> float:
        """Return the bound after that many rounds."""
        return self.rate**rounds * self.start + self.floor
