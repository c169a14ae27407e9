"""The fractions that the floats of a rule stand for."""

from collections.abc import Iterable, Iterator, Sequence
from fractions import Fraction
from itertools import combinations
from math import isfinite
from numbers import Real

from mpiddl_extras.rules.checker.errors import NoProofError

ROUNDING = 1e-14  # the relative error that some operations on floats leave in a factor
MAX_DENOMINATOR = 10**6  # of the simple fraction that a float may stand for
SMALL_DENOMINATOR = 1000  # no float is that close to such a fraction by chance
MAX_PAIRED = 16  # smaller factors, whose sums in pairs are compared with a factor


def finite(number: object) -> float:
    """Return a factor or a probability as a float, or raise NoProofError."""
    if not isinstance(number, Real) or not isfinite(number):
        raise NoProofError("a factor or a probability is not a finite number")
    return float(number)


def exact(number: object) -> Fraction:
    """Return the fraction that a float stands for: 1 / 3 for 0.3333333333333333."""
    value = finite(number)
    simple = Fraction(value).limit_denominator(MAX_DENOMINATOR)
    return simple if abs(simple - value) <= ROUNDING * abs(value) else Fraction(f"{value:.15g}")


def exact_together(values: Iterable[float]) -> dict[float, Fraction]:
    """Return the fraction of each float, such that whole sums of two or three stay whole.

    If 1 + beta and beta were rounded one by one, (1 + beta) x - beta x would not be x. So a factor
    is first sought as a whole number plus or minus smaller ones. Each fraction is within ROUNDING
    of its float, and a proof needs nothing else.
    """
    fractions = {}
    rounded: list[Fraction] = []
    for size in sorted({abs(value) for value in values}):
        fraction = exact(size)
        if fraction.denominator > SMALL_DENOMINATOR:
            candidates = (round(size - rest) + rest for rest in _signed_sums(rounded))
            close = (candidate for candidate in candidates if _is_close(candidate, size))
            fraction = next(close, fraction)
            rounded.append(fraction)
        fractions[size] = fraction
        fractions[-size] = -fraction
    return fractions


def _is_close(fraction: Fraction, value: float) -> bool:
    return abs(fraction - value) <= ROUNDING * value


def _signed_sums(fractions: Sequence[Fraction]) -> Iterator[Fraction]:
    for fraction in fractions:
        yield from (fraction, -fraction)
    for first, second in combinations(fractions[-MAX_PAIRED:], 2):
        yield from (first + second, first - second, second - first, -first - second)
