"""The test of a certificate of `descent` for all step sizes up to a limit, and its bound.

If a rule is scalable, the step size s limit on f is the step size limit on s f. For s up to 1, s f
is L-smooth, so all facts hold. It is even (s L)-smooth, so the sharper facts hold too.

Let V and the multipliers be quadratic polynomials in s, and those of the sharper facts be numbers.
Then each remainder is such a polynomial, which is written in the Bernstein basis:

    (1 - s)² first + 2 s (1 - s) second + s² third.

It is positive on 0 <= s <= 1 if these three coefficients are. Each is a *level*, and is checked
like a certificate for one step size. A constant whose multiplier is zero at the first k levels has
the factor s^k in the bound. That is how the order in the step size is proved.

A certificate for the limit alone has only the third level.

Last, the bound for s f is turned into one for f. Values of f have gained the factor s, squares of
gradients s², and R² none. So Delta is divided by s, which is the term Delta / (lr T). The first
gradient is bounded by |grad f(x0)|² <= 2 L Delta, and on convex losses Delta <= L R² / 2. Negative
coefficients are dropped, and all others are rounded up.
"""

from collections import defaultdict
from collections.abc import Sequence
from fractions import Fraction
from typing import NamedTuple

from mpiddl_extras.rules.checker.algorithm import Algorithm
from mpiddl_extras.rules.checker.check import Constants, Inequality
from mpiddl_extras.rules.checker.descent import FIRST_GRADIENT, GAP, Descent
from mpiddl_extras.rules.checker.errors import RejectedError
from mpiddl_extras.rules.checker.factors import exact
from mpiddl_extras.rules.checker.facts import RADIUS, Assumptions
from mpiddl_extras.rules.checker.forms import ExactSum, VectorForm
from mpiddl_extras.rules.checker.lyapunov import Template

Polynomial = ExactSum[int]  # in s; the keys are the powers
# At each level, the Bernstein coefficients of 1, s and s².
LEVELS = (
    (Fraction(1), Fraction(0), Fraction(0)),
    (Fraction(1), Fraction(1, 2), Fraction(0)),
    (Fraction(1), Fraction(1), Fraction(1)),
)
BASIS = (  # (1 - s)², 2 s (1 - s) and s²
    Polynomial({0: Fraction(1), 1: Fraction(-2), 2: Fraction(1)}),
    Polynomial({1: Fraction(2), 2: Fraction(-2)}),
    Polynomial({2: Fraction(1)}),
)
HIGHEST_POWER = 2  # of s in a bound; since s <= 1, a higher one is at most this


class Level(NamedTuple):
    """The coefficients of V, and the multipliers of the three inequalities."""

    lyapunov: list[Fraction]
    start: list[Fraction]
    step: list[Fraction]
    end: list[Fraction]


class DescentClaim(NamedTuple):
    """A bound holds at `step_size` and, with three `levels`, at all smaller ones."""

    step_size: float
    levels: Sequence[Level]
    sharper: Sequence[Fraction]

    @property
    def covers_smaller_steps(self) -> bool:
        """Whether it has all levels."""
        return len(self.levels) == len(LEVELS)


class Summand(NamedTuple):
    """A constant times lr^`power`. One that comes from the start falls with the rounds."""

    constant: str
    power: int
    is_from_start: bool


# The mean of the measure over T rounds is at most the sum of each key times a polynomial in lr L,
# where those from the start are divided by T.
DescentBound = dict[Summand, Polynomial]


class DescentConditions:
    """What a certificate must meet whose limit is the algorithm's step size."""

    def __init__(
        self, algorithm: Algorithm, assumptions: Assumptions, template: Template, centre: VectorForm
    ) -> None:
        self.algorithm = algorithm
        self.assumptions = assumptions
        self.descent = self._statements(template, centre)
        self.start = Inequality(self.descent.start, algorithm, assumptions)
        self.step = Inequality(self.descent.step, algorithm, assumptions)
        self.end = Inequality(self.descent.end, algorithm, assumptions)

    def _statements(self, template: Template, centre: VectorForm) -> Descent:
        return Descent(self.algorithm, self.assumptions, template, centre)

    def check(self, claim: DescentClaim) -> DescentBound:
        """Return the bound that the claim's evidence proves, or raise RejectedError."""
        if exact(claim.step_size) != self.algorithm.lr or self.algorithm.lr <= 0:
            raise RejectedError("it is made for another step size")
        if claim.covers_smaller_steps and self.algorithm.is_scalable:
            levels = zip(claim.levels, LEVELS, BASIS, strict=True)
        elif len(claim.levels) == 1:
            levels = zip(claim.levels, LEVELS[-1:], [Polynomial({0: Fraction(1)})], strict=True)
        else:
            raise RejectedError("it needs one level or, if the rule is scalable, three")
        if any(multiplier < 0 for multiplier in claim.sharper):
            raise RejectedError("an inequality has a negative multiplier")

        once: dict[str, Polynomial] = defaultdict(Polynomial)
        each_round: dict[str, Polynomial] = defaultdict(Polynomial)
        for level, powers_of_s, basis in levels:
            sharper = [multiplier * power for multiplier in claim.sharper for power in powers_of_s]
            of_start = self.start.prove(larger=[], smaller=level.lyapunov, multipliers=level.start)
            of_end = self.end.prove(larger=level.lyapunov, smaller=[], multipliers=level.end)
            of_step = self.step.prove(
                larger=level.lyapunov, smaller=[Fraction(1), *sharper], multipliers=level.step
            )
            _add(once, of_start, basis)
            _add(once, of_end, basis)
            _add(each_round, of_step, basis)

        # On the losses s f, |grad f(x0)|² <= 2 s L Delta and, if convex, Delta <= s L R² / 2.
        L = self.assumptions.L
        once[GAP] += _times_s(once.pop(FIRST_GRADIENT, Polynomial())) * (2 * L)
        if self.assumptions.is_convex:
            once[RADIUS] += _times_s(once.pop(GAP)) * (L / 2)
        return self._for_f(once, is_from_start=True) | self._for_f(each_round, is_from_start=False)

    def _for_f(self, factors: dict[str, Polynomial], is_from_start: bool) -> DescentBound:
        """Turn the factors of constants for the losses s f into those for f, with s = lr / limit.

        From f to s f, R² stays, values of f gain the factor s, and squares of gradients s².
        """
        limit = self.algorithm.lr
        of_measure = 1 if self.assumptions.is_convex else 2
        bound = {}
        for constant, polynomial in factors.items():
            power = {RADIUS: 0, GAP: 1}.get(constant, 2) - of_measure

            # s^(power + k) = lr^power (lr L)^k / (limit^power (limit L)^k)
            in_lr = Polynomial()
            for k, coefficient in _upper_bound(polynomial).items():
                in_lr[k] = coefficient / limit**power / (limit * self.assumptions.L) ** k
            if in_lr:
                bound[Summand(constant, power, is_from_start)] = in_lr
        return bound


def _add(factors: dict[str, Polynomial], constants: Constants, basis: Polynomial) -> None:
    for constant, multiplier in constants.items():
        factors[constant] += basis * multiplier


def _times_s(polynomial: Polynomial) -> Polynomial:
    return Polynomial({power + 1: coefficient for power, coefficient in polynomial.items()})


def _upper_bound(polynomial: Polynomial) -> Polynomial:
    """Return a polynomial with positive coefficients that is not smaller on 0 <= s <= 1."""
    larger = Polynomial()
    for power, coefficient in sorted(polynomial.items()):
        # A higher power of s is at most s², and a negative multiple of it at most 0.
        if power <= HIGHEST_POWER or coefficient > 0:
            larger.add(min(power, HIGHEST_POWER), coefficient)
    return Polynomial({power: value for power, value in larger.items() if value > 0})
