"""The orders in the cells of the table of rates: a row's theorems, with what the row fixes."""

from functools import cache

import sympy as sp

from theory import catalogue
from theory.curves.guarantees import EQUAL_WEIGHTS, WITH_A_LEAD, WITH_SHARDS
from theory.rates.methods import TABLE_OF_RATES, Arrivals
from theory.rates.table import RateResult, Substitution, rate_of
from theory.symbols import Cw, Dw, H, Mw, Rw, delta, lam, mom, pi1, pi2, pimax, s, tau

LAG, LARGEST_WEIGHT = sp.symbols("K c", positive=True)
# Upper bounds on the constants of an arrival order, for weights with the mean 1.
IN_SHORT = {pi1: sp.S.One, pi2: LARGEST_WEIGHT, pimax: LARGEST_WEIGHT}
IN_SHORT |= dict.fromkeys((Rw, Cw, Dw, Mw), LAG)
# A theorem may have a mechanism that a row lacks: its symbol and value, by the row's letters.
ABSENT = {("H",): (H, 1), ("tau", "s"): (tau, 0), ("p",): (lam, 0), ("delta",): (delta, 1)}


def known_constants(row: str) -> Substitution:
    """Return the constants of a row's arrival order that need no run, for one server."""
    known = {Arrivals.EQUAL_WEIGHTS: EQUAL_WEIGHTS, Arrivals.ONE_MODEL: WITH_A_LEAD}
    arrivals = TABLE_OF_RATES[row].arrivals
    return dict(known.get(arrivals, {})) if arrivals else {}


@cache
def order_for_row(row: str, theorem: str, sharded: bool = False) -> RateResult:
    """Return the order of any theorem without the mechanisms that the method called `row` lacks.

    A `sharded` method has several servers or buckets, each with an arrival order of its own.
    """
    letters = {*TABLE_OF_RATES[row].letters}
    absent = [pair for names, pair in ABSENT.items() if letters.isdisjoint(names)]
    case = {name: sp.Integer(value) for name, value in [*absent, (mom, 0)]}
    constants = WITH_SHARDS if sharded else known_constants(row)
    return rate_of(catalogue.THEOREMS[theorem], case | constants)


def order_in_class(row: str, losses: str) -> RateResult:
    """Return the order of a row's theorem for one server, and with all constants of a graph."""
    return order_for_row(row, TABLE_OF_RATES[row].theorem(losses))


@cache
def order_of_cell(row: str, losses: str) -> RateResult:
    """Return the order that the table shows, with K and c for the arrival order on a graph."""
    method = TABLE_OF_RATES[row]
    if LAG.name in method.letters:
        return rate_of(catalogue.THEOREMS[method.theorem(losses)], IN_SHORT | known_constants(row))
    return order_for_row(row, method.theorem(losses), method.sharded)


def needs_fixed_lead(row: str, losses: str) -> bool:
    """Return whether a cell needs a limit on how far a worker leads, which its method lacks."""
    rate = order_of_cell(row, losses)
    has_lag = any(part.has(s, LAG) for part in (*rate.rate, *(rate.exponential or ())))
    return has_lag and not TABLE_OF_RATES[row].limits_lead
