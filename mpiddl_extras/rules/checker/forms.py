"""Exact linear and quadratic forms in unknown vectors.

A value of a rule is one vector on each worker. It is the sum of two parts: its MEAN over the
workers, and the DEVIATION from that. The parts are orthogonal in the inner product

    <u, v> = E mean_i u_i · v_i,

so the size of a form depends neither on the number of workers nor on the dimension.

Gossip with a symmetric matrix W keeps the mean, and multiplies the deviation by 1 - G, where
G = I - W. The eigenvalues of G on deviations are the *gaps*.

A quadratic form may also hold unknown non-negative numbers, such as f(x) - f*. Each is written as
if it were the square of an unknown in a third part, NUMBER.
"""

from collections.abc import Iterable
from fractions import Fraction
from typing import NamedTuple, Self

MEAN, DEVIATION, NUMBER = range(3)


class Unknown(NamedTuple):
    """One part of the unknown vector `number`."""

    part: int
    number: int


class Component(NamedTuple):
    """G^power times one part of the unknown vector `number`."""

    part: int
    number: int
    power: int = 0


class Product(NamedTuple):
    """<first, G^power second> in one part of two unknown vectors, with first <= second."""

    part: int
    first: int
    second: int
    power: int = 0


class ExactSum[K](dict[K, Fraction]):
    """A linear combination of keys. It stores no zeros, so equal combinations compare equal."""

    @classmethod
    def total(cls, terms: Iterable[Self]) -> Self:
        """Return the sum."""
        result: Self = cls()
        for term in terms:
            for key, coefficient in term.items():
                result.add(key, coefficient)
        return result

    def add(self, key: K, coefficient: Fraction) -> None:
        """Add a term in place."""
        if key in self:
            coefficient += self.pop(key)
        if coefficient:
            self[key] = coefficient

    def __add__(self, other: Self) -> Self:
        return self.total([self, other])

    def __sub__(self, other: Self) -> Self:
        return self + -other

    def __neg__(self) -> Self:
        return type(self)({key: -coefficient for key, coefficient in self.items()})

    def __mul__(self, factor: Fraction | int) -> Self:
        if not factor:
            return type(self)()
        return type(self)({key: coefficient * factor for key, coefficient in self.items()})


class VectorForm(ExactSum[Component]):
    """A vector on each worker."""

    def part(self, part: int) -> VectorForm:
        """Return the terms of one part."""
        return VectorForm({key: value for key, value in self.items() if key.part == part})

    def times_gap(self, power: int = 1) -> VectorForm:
        """Return G^power times a form that has only a deviation."""
        return VectorForm(
            {key._replace(power=key.power + power): value for key, value in self.items()}
        )

    def frozen(self) -> frozenset[tuple[Component, Fraction]]:
        """Return the form as a key of a dict."""
        return frozenset(self.items())


class QuadraticForm(ExactSum[Product]):
    """An expected number."""

    def part(self, part: int) -> QuadraticForm:
        """Return the terms of one part."""
        return QuadraticForm({key: value for key, value in self.items() if key.part == part})

    def times_gap(self, power: int = 1) -> QuadraticForm:
        """Return <u, G^power v> for a form <u, v> that has only a deviation."""
        return QuadraticForm(
            {key._replace(power=key.power + power): value for key, value in self.items()}
        )

    def unknowns(self) -> set[Unknown]:
        """Return the unknowns that occur."""
        return {Unknown(key.part, number) for key in self for number in (key.first, key.second)}


def unknown(number: int, parts: Iterable[int]) -> VectorForm:
    """Return the unknown vector `number`, whose other parts are zero."""
    return VectorForm({Component(part, number): Fraction(1) for part in parts})


def unknown_number(number: int) -> QuadraticForm:
    """Return an unknown number that is not negative."""
    return QuadraticForm({Product(NUMBER, number, number): Fraction(1)})


def dot(u: VectorForm, v: VectorForm) -> QuadraticForm:
    """Return <u, v>. G is symmetric, so its powers add."""
    result = QuadraticForm()
    for left, left_factor in u.items():
        for right, right_factor in v.items():
            if left.part == right.part:
                first, second = sorted((left.number, right.number))
                product = Product(left.part, first, second, left.power + right.power)
                result.add(product, left_factor * right_factor)
    return result


def square(v: VectorForm) -> QuadraticForm:
    """Return |v|²."""
    return dot(v, v)
