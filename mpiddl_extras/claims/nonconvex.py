"""The terms of its nonconvex order that a row of the table of rates attains."""

from typing import NamedTuple

import sympy as sp

from bench.output.schema import NONCONVEX
from bench.rates.methods import Method, Term
from theory.rates import orders
from theory.rates.cells import order_in_class
from theory.rates.table import RateResult
from theory.symbols import T


class AttainedTerm(NamedTuple):
    """A term of the error on the hard function, and what causes it."""

    term: sp.Expr
    needs_noise: bool
    needs_different_data: bool


def predicted_exponents(rate: RateResult, term: Term) -> dict[str, float]:
    """Return the exponents of the parts of an order that fall most slowly on a term's function."""
    absent = orders.zeta if term.sigma else orders.sigma
    remaining = orders.at_unit_scales(part for part in rate.rate if not part.has(absent))
    slowest = orders.exponent(remaining[0], T)
    return {
        str(variable): float(orders.exponent(part, variable))
        for part in remaining
        if orders.exponent(part, T) == slowest
        for variable in sorted(part.free_symbols, key=str)
    }


def _expected_exponent(method: Method, rate: RateResult, term: Term, variable: str) -> float:
    """Return the exponent that the runs must have: the theorem's, if that has the variable."""
    otherwise = 0 if term.sigma else method.faster.get(variable, 0)
    return predicted_exponents(rate, term).get(variable, float(otherwise))


def attained_terms(method: Method) -> list[AttainedTerm]:
    """Return the terms of a row in the variables that its recursion varies.

    The library attains these exponents too, and the default run checks that.
    """
    rate = order_in_class(method.name, NONCONVEX)
    symbols = {x.name: x for part in rate.rate for x in part.free_symbols}
    has_drift = any(part.has(orders.zeta, orders.G) for part in rate.rate)

    products: dict[Term, sp.Expr] = {}
    for variable, base, _ in method.comparisons:
        if power := _expected_exponent(method, rate, base.term, variable):
            factor = symbols[variable] ** sp.Rational(power).limit_denominator()
            products[base.term] = products.get(base.term, 1) * factor
    return [
        AttainedTerm(product, bool(term.sigma), has_drift and not term.sigma)
        for term, product in products.items()
    ]
