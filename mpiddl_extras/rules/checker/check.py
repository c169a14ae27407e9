"""The test of a certificate, and the bound that follows.

To prove `larger >= smaller - constants`, a certificate gives each fact a multiplier, which is not
negative for an inequality. Then

    larger - smaller + constants = sum of multiplier * (fact + its constant) + remainder,

and it remains to test that the remainder is a positive quadratic form.

Its matrix must be positive definite, apart from rows of zeros.
"""

from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from fractions import Fraction
from math import inf, isfinite
from typing import NamedTuple

from mpiddl_extras.rules.checker.algorithm import Algorithm, read_algorithm
from mpiddl_extras.rules.checker.errors import RejectedError
from mpiddl_extras.rules.checker.factors import exact
from mpiddl_extras.rules.checker.facts import Assumptions, Fact
from mpiddl_extras.rules.checker.forms import ExactSum, QuadraticForm
from mpiddl_extras.rules.checker.lyapunov import Template
from mpiddl_extras.rules.checker.positivity import Blocks
from mpiddl_extras.rules.checker.statements import Statement, contraction
from mpiddl_extras.rules.runtime.tracing import Rule

Constants = dict[str, Fraction]  # the factor of each of R2, zeta2 and sigma2
TemplateMaker = Callable[[Algorithm, Assumptions], Template]


@dataclass(frozen=True)
class Claim:
    """The rule converges with `rate` at all step sizes from `smallest_step` to `step_size`.

    The evidence is the coefficients of V, and the multipliers of start, step and end.
    """

    step_size: float
    smallest_step: float
    rate: float
    lyapunov: Sequence[float]
    multipliers: Sequence[Sequence[float]]


class Bound(NamedTuple):
    """After t rounds at the claim's `step_size`, E mean_i |x_i - x*|² <= rate^t start + floor."""

    rate: Fraction
    start: Constants
    floor: Constants


class Inequality:
    """A statement, with one multiplier for each of its `facts` and then of its `free_entries`."""

    def __init__(
        self, statement: Statement, algorithm: Algorithm, assumptions: Assumptions
    ) -> None:
        self.larger = statement.larger
        self.smaller = statement.smaller
        self.facts = _without_idle_constants(statement)
        forms = [*self.larger, *self.smaller, *(fact.form for fact in self.facts)]
        # Saved certificates for a single graph have the multipliers of the wide pieces.
        self.blocks = Blocks(forms, algorithm.gaps, is_fine=bool(assumptions.eigenvalues))
        self.free_entries = self.blocks.free_entries(statement.orthogonal)

    def prove(
        self, larger: list[Fraction], smaller: list[Fraction], multipliers: list[Fraction]
    ) -> Constants:
        """Return the constants with which it holds, or raise RejectedError.

        `larger` and `smaller` are the coefficients of the forms of these names.
        """
        counts = len(self.larger), len(self.smaller), len(self.facts) + len(self.free_entries)
        if counts != (len(larger), len(smaller), len(multipliers)):
            raise RejectedError("it is made for another rule or other constants")

        # remainder = larger - smaller - sum of multiplier * fact
        terms = [form * factor for form, factor in zip(self.larger, larger, strict=True)]
        terms += [form * -factor for form, factor in zip(self.smaller, smaller, strict=True)]
        constants: Constants = defaultdict(Fraction)
        # The multipliers beyond the facts are those of the free entries.
        for fact, multiplier in zip(self.facts, multipliers, strict=False):
            if multiplier < 0 and not fact.is_equality:
                raise RejectedError("an inequality has a negative multiplier")
            terms.append(fact.form * -multiplier)
            if fact.constant:
                constants[fact.constant] += multiplier

        # A free entry multiplies a product that is zero, so any number may be subtracted there.
        free = ExactSum(zip(self.free_entries, multipliers[len(self.facts) :], strict=True))
        remainder = self.blocks.entries(QuadraticForm.total(terms)) - free
        if not self.blocks.are_positive(remainder):
            raise RejectedError("a remainder is not positive definite")
        return constants


def _without_idle_constants(statement: Statement) -> list[Fact]:
    """Leave out a bound on unknowns that occur nowhere else, as b does if a rule has no bias."""
    forms = [*statement.larger, *statement.smaller]
    forms += [fact.form for fact in statement.facts if not fact.constant]
    used = {unknown for form in forms for unknown in form.unknowns()}
    return [fact for fact in statement.facts if not fact.constant or used & fact.form.unknowns()]


class Conditions:
    """What a certificate must meet to cover the step sizes from `smallest_step` to `step_size`.

    If the rule is scalable, a step of s lr on f is a step of lr on s f. For s from `share` to 1,
    s f is L-smooth and (share mu)-strongly convex. So one proof for that class covers all steps.
    The noise and zeta of s f depend on s, so the bound's constants hold only at `step_size`.
    """

    def __init__(
        self,
        rule: Rule,
        n: int,
        assumptions: Assumptions,
        steps: tuple[float, float],
        make_template: TemplateMaker,
    ) -> None:
        self.smallest_step, self.step_size = steps
        if not 0 < self.smallest_step <= self.step_size < inf:
            raise RejectedError("its step sizes are not a range of positive numbers")
        self.algorithm = read_algorithm(rule, n, self.step_size)
        if self.smallest_step < self.step_size and not self.algorithm.is_scalable:
            raise RejectedError("for this rule it can cover only one step size")

        share = exact(self.smallest_step) / self.algorithm.lr
        assumptions = replace(assumptions, mu=assumptions.mu * share)
        template = make_template(self.algorithm, assumptions)
        statements = contraction(self.algorithm, assumptions, template)
        self.start = Inequality(statements.start, self.algorithm, assumptions)
        self.step = Inequality(statements.step, self.algorithm, assumptions)
        self.end = Inequality(statements.end, self.algorithm, assumptions)

    def check(self, claim: Claim) -> Bound:
        """Return the bound that the claim's evidence proves, or raise RejectedError."""
        if (claim.smallest_step, claim.step_size) != (self.smallest_step, self.step_size):
            raise RejectedError("it is made for other step sizes")
        if not 0 < claim.rate < 1 or len(claim.multipliers) != 3:
            raise RejectedError("it needs a rate between 0 and 1, and three lists of multipliers")

        rate = Fraction(repr(claim.rate))  # the decimal number that is printed
        lyapunov = _fractions(claim.lyapunov)
        of_start, of_step, of_end = map(_fractions, claim.multipliers)

        # V_0 <= start, E V' <= rate V + step, and error <= V + floor.
        start = self.start.prove([], lyapunov, of_start)
        step = self.step.prove([rate * factor for factor in lyapunov], lyapunov, of_step)
        floor = self.end.prove(lyapunov, [Fraction(1)], of_end)
        for name, factor in step.items():  # each round adds it: 1 + rate + rate² + ...
            floor[name] += factor / (1 - rate)
        return Bound(rate, dict(start), dict(floor))


def _fractions(numbers: Sequence[float]) -> list[Fraction]:
    """A float is a fraction whose denominator is a power of 2, so nothing is rounded here."""
    if not all(map(isfinite, numbers)):
        raise RejectedError("a number is not finite")
    return [Fraction(number) for number in numbers]
