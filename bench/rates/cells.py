"""The powers of the two measured terms in a cell of the table of rates."""

from collections.abc import Mapping
from math import prod
from typing import NamedTuple

import sympy as sp

from bench.output.schema import ADDED, LEADING
from bench.rates.packed_problem import DRIFT, NOISE, START
from theory.rates import orders
from theory.rates.table import RateResult
from theory.symbols import T, mu


class ProvedTerm(NamedTuple):
    """What causes a term of an order, and the power of each variable in it."""

    cause: str
    powers: Mapping[str, float]


def proved_term(rate: RateResult, term: str, values: Mapping[str, float]) -> ProvedTerm:
    """Return the LEADING or the ADDED term of an order.

    Of the parts that have its cause, it is the one that falls most slowly with T, and among equals
    the largest at the `values` of the other variables.
    """
    cause, parts = _parts(rate, term)

    def size(powers: Mapping[str, float]) -> tuple[float, float]:
        return powers["T"], prod(values.get(name, 1) ** power for name, power in powers.items())

    return ProvedTerm(cause, max(map(_powers, parts), key=size))


def _parts(rate: RateResult, term: str) -> tuple[str, list[sp.Expr]]:
    """Return the cause of a term, and the parts of the order that remain in its runs."""
    if term == LEADING:
        return NOISE, [part for part in rate.rate if part.has(orders.sigma, orders.G)]

    assert term == ADDED
    if drift := [part for part in rate.rate if part.has(orders.zeta, orders.G)]:
        return DRIFT, drift
    if rate.exponential:  # exp(-T / x) is measured as x / T
        return START, [part.steps / T for part in rate.exponential.parts]
    return START, [part for part in rate.rate if not part.has(orders.sigma)]


def _powers(part: sp.Expr) -> dict[str, float]:
    """Return the powers of T, n and the method's letters; the others are constants of the loss."""
    variables = part.free_symbols - {mu, *orders.GRADIENT_SCALES}
    return {x.name: float(orders.exponent(part, x)) for x in sorted(variables, key=str)}
