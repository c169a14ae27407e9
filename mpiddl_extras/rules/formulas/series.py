"""Laurent series in the step size, whose coefficients are computed on demand.

Exact moments are fractions of large polynomials in many symbols, and take minutes to cancel. Their
leading terms need only the first few coefficients of each intermediate result.

No finite number of coefficients shows that a series is zero. So each series also carries its value
at one random point, modulo a large prime, which decides this (the Schwartz-Zippel test).
"""

import random
from collections.abc import Callable

import sympy as sp
from sympy.polys.fields import FracElement, FracField

from mpiddl_extras.rules.formulas.symbols import NoFormulaError, lr

PRIME = 2**127 - 1
MAX_TERMS = 400  # of a coefficient; larger ones take seconds to cancel, and fewer symbols help


class TooLargeError(NoFormulaError):
    """A coefficient has more than MAX_TERMS terms."""


class Series:
    """The sum of coefficient(k) lr^k over k >= start; `fingerprint` is its value modulo PRIME."""

    def __init__(
        self, start: int, coefficient: Callable[[int], FracElement], fingerprint: int
    ) -> None:
        self.start = start
        self.fingerprint = fingerprint % PRIME
        self._coefficient = coefficient
        self._known: dict[int, FracElement] = {}

    @classmethod
    def of(cls, atom: sp.Expr, field: FracField) -> Series:
        """Return lr, a rational number or a generator of `field` as a series."""
        if atom.is_Rational:
            fingerprint = atom.p * pow(atom.q, -1, PRIME)
        else:
            fingerprint = random.Random(str(atom)).randrange(PRIME)
        start = int(atom == lr)
        value = field.one if atom == lr else field(atom)
        return cls(start, lambda power: value if power == start else 0, fingerprint)

    def at(self, power: int) -> FracElement:
        """Return the coefficient of lr^power."""
        if power < self.start or not self:
            return 0
        if power not in self._known:
            value = self._known[power] = self._coefficient(power)
            if value and len(value.numer) + len(value.denom) > MAX_TERMS:
                raise TooLargeError(f"it passes through fractions of over {MAX_TERMS} terms")
        return self._known[power]

    def order(self) -> int:
        """Return the lowest power of a series that is not zero."""
        while self and not self.at(self.start):
            self.start += 1
        return self.start

    def leading_term(self) -> sp.Expr:
        """Return the term with the lowest power."""
        return self.at(self.order()).as_expr() * lr ** self.order() if self else sp.S.Zero

    def __bool__(self) -> bool:
        return self.fingerprint != 0

    def __neg__(self) -> Series:
        return Series(self.start, lambda power: -self.at(power), -self.fingerprint)

    def __add__(self, other: Series) -> Series:
        return Series(
            min(self.start, other.start),
            lambda power: self.at(power) + other.at(power),
            self.fingerprint + other.fingerprint,
        )

    def __sub__(self, other: Series) -> Series:
        return self + -other

    def __mul__(self, other: Series) -> Series:
        if self.fingerprint == 1:
            return other
        if other.fingerprint == 1:
            return self

        def coefficient(power: int) -> FracElement:
            # (a b)_k = sum_j a_j b_(k - j)
            total = 0
            for left in range(self.order(), power - other.order() + 1):
                total += self.at(left) * other.at(power - left)
            return total

        return Series(self.start + other.start, coefficient, self.fingerprint * other.fingerprint)

    def __truediv__(self, other: Series) -> Series:
        shift = other.order()

        def coefficient(power: int) -> FracElement:
            # Solve a = q b for the next coefficient of q, given the earlier ones.
            rest = self.at(power + shift)
            for earlier in range(quotient.start, power):
                rest -= quotient.at(earlier) * other.at(power + shift - earlier)
            return rest / other.at(shift)

        fingerprint = self.fingerprint * pow(other.fingerprint, -1, PRIME)
        quotient = Series(self.start - shift, coefficient, fingerprint)
        return quotient
