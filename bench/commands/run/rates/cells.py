"""The orders in the cells of the table of rates, and the powers of their two measured terms."""

from collections.abc import Mapping
from functools import cache
from math import prod
from typing import NamedTuple

import sympy as sp

from bench.commands.run.rates.convex import CONVEX_THEOREMS, order_for_row, order_in_class
from bench.commands.run.rates.methods import METHODS
from bench.commands.run.rates.nonconvex import order_of_row
from bench.commands.run.rates.packed_problem import DRIFT, NOISE, START
from bench.output.schema import ADDED, LEADING, NONCONVEX
from theory.catalogue import THEOREMS
from theory.questions.summary import orders
from theory.questions.summary.table import RateResult, rate_of
from theory.symbols import Cw, Dw, Mw, Rw, T, mu, pi1, pi2, pimax

SHARDED_ROWS = ("SSP", "ASP")  # their cells hold for any number of servers
GRAPH_ROWS = ("Stale gossip", "Asynchronous gossip", "AD-PSGD")
LAG, LARGEST_WEIGHT = sp.symbols("K c", positive=True)
# Upper bounds on the constants of an arrival order, for weights with the mean 1.
IN_SHORT = {pi1: sp.S.One, pi2: LARGEST_WEIGHT, pimax: LARGEST_WEIGHT}
IN_SHORT |= dict.fromkeys((Rw, Cw, Dw, Mw), LAG)


class ProvedTerm(NamedTuple):
    """What causes a term of an order, and the power of each variable in it."""

    cause: str
    powers: Mapping[str, float]


@cache
def order_of_cell(row: str, losses: str) -> RateResult:
    """Return the order of a row on one class of losses, with K and c for an arrival order."""
    (method,) = (method for method in METHODS if method.name == row)
    rate = order_of_row(method) if losses == NONCONVEX else order_in_class(row, losses)
    if row in SHARDED_ROWS:
        return order_for_row(row, rate.theorem, sharded=True)
    if row not in GRAPH_ROWS:
        return rate
    return rate_of(THEOREMS[rate.theorem], IN_SHORT | dict(CONVEX_THEOREMS[row].constants))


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
