"""An order as a sum of monomials, and when one order bounds another.

Up to a constant, a sum is its largest term. In logarithms a monomial is linear, so comparing two
orders is a linear program. A range such as T >= n^3 is given by monomials that stay bounded in it,
here n^3 / T. On strongly convex losses, a term may also have a factor exp(-monomial).
"""

from collections.abc import Iterable, Sequence
from fractions import Fraction
from functools import lru_cache
from itertools import product
from math import prod

import numpy as np
import sympy as sp
from scipy.optimize import linprog

from mpiddl.arrays import Array
from mpiddl.errors import ConfigurationError
from theory.rates.orders import GRADIENT_SCALES, exponent
from theory.symbols import Delta, H, L, T, delta, gam, mu, n, s, tau

Monomials = Sequence[sp.Expr]

p, q = sp.symbols("p q", positive=True)
DISTANCE = sp.Symbol("D", positive=True)  # from the start to the optimum
PRECISION = sp.Symbol("(1/eps)", positive=True)  # of a number of steps
LOGARITHM = sp.Symbol("log", positive=True)  # stands for any

# Each parameter as a size: it is at least 1, and grows with the difficulty.
SIZES = {T: T, n: n, H: H, tau: tau, s: s, q: q, p: 1 / p, delta: 1 / delta}
# For each parameter, 1 - 1 / size. With it, a difference such as H - 1 is a monomial.
COMPLEMENTS = {x: sp.Symbol(f"(1 - {1 / size})", positive=True) for x, size in SIZES.items()}

MAX_TERMS = 64  # of an order that is multiplied out
_MAX_DEGREE = 64  # of a difference
_MAX_DENOMINATOR = 10**6  # of the fractions to which the solver's weights are rounded
_INFEASIBLE = 2  # a status of `linprog`


def monomials_of(expression: sp.Expr) -> list[sp.Expr]:
    """Return monomials whose sum is within constant factors of `expression`, above and below."""
    if expression.is_number and expression.is_positive:
        return [sp.S.One]
    if expression.is_Symbol:
        return [expression]
    if isinstance(expression, sp.exp):
        return [_of_exponential(expression)]

    if expression.is_Add and any(x.could_extract_minus_sign() for x in expression.args):
        return [_of_difference(expression)]
    if expression.is_Add:
        return [*dict.fromkeys(x for part in expression.args for x in monomials_of(part))]

    if expression.is_Mul and not expression.could_extract_minus_sign():
        if sum(factor.has(sp.exp) for factor in expression.args) > 1:
            raise ConfigurationError("a product of exponential terms is not supported")
        factors = [monomials_of(factor) for factor in expression.args]
        if prod(map(len, factors)) > MAX_TERMS:
            raise ConfigurationError(f"multiplied out, the formula has over {MAX_TERMS} terms")
        return [sp.Mul(*choice) for choice in product(*factors)]

    if expression.is_Pow and not expression.is_number:
        terms = monomials_of(expression.base)
        if expression.exp < 0 and len(terms) > 1:
            raise ConfigurationError(
                f"a minimum, or a division by a sum such as {expression.base}, is not supported; "
                "check each case by itself"
            )
        return [sp.expand_power_base(x**expression.exp) for x in terms]
    raise ConfigurationError(f"an order must be positive and finite, and {expression} is not")


def _of_exponential(exponential: sp.exp) -> sp.Expr:
    """Return exp(-monomial), whose exponent is that of `exponential` up to a constant factor."""
    speed = -exponential.exp
    terms = [] if speed.could_extract_minus_sign() else monomials_of(speed)
    if len(terms) != 1 or speed.has(sp.exp, LOGARITHM) or exponent(terms[0], T) <= 0:
        raise ConfigurationError(
            f"{exponential} is not supported; its exponent must be one term that falls with T, as "
            "in exp(-mu T/L)"
        )
    return sp.exp(-terms[0])


def factor_and_speed(term: sp.Expr) -> tuple[sp.Expr, sp.Expr]:
    """Return the monomials a and b of the term a exp(-b)."""
    (exponential,) = term.atoms(sp.exp)
    return term / exponential, -exponential.exp


def _of_difference(difference: sp.Expr) -> sp.Expr:
    """Return the order of a difference in one parameter, such as H - 1 or 1 - (1 - p)^2."""
    unsupported = ConfigurationError(
        f"the difference {difference} is not supported; write the order as a sum of positive "
        "terms, with factors such as (H - 1) or (1 - delta)"
    )
    powers = [x.exp for x in difference.atoms(sp.Pow)]
    is_simple = all(x.is_Integer for x in powers) and abs(prod(powers)) <= _MAX_DEGREE
    is_simple = is_simple and not difference.has(sp.exp)
    symbols = difference.free_symbols
    if not is_simple or len(symbols) != 1 or not symbols <= SIZES.keys():
        raise unsupported

    # In the size's excess over 1, a polynomial without negative coefficients has the order of its
    # lowest power near 0, and of its highest far from it.
    (parameter,) = symbols
    excess = sp.Dummy(positive=True)
    value = SIZES[parameter].subs(parameter, 1 + excess)
    orders = []
    for part in sp.fraction(sp.cancel(difference.subs(parameter, value))):
        polynomial = sp.Poly(part, excess)
        if min(polynomial.coeffs()) <= 0:
            raise unsupported
        (lowest,) = polynomial.monoms()[-1]
        orders.append(COMPLEMENTS[parameter] ** lowest * SIZES[parameter] ** polynomial.degree())
    return orders[0] / orders[1]


def symbols_of(terms: Iterable[sp.Expr]) -> set[sp.Symbol]:
    """Return the symbols that occur in any of the terms."""
    return {symbol for term in terms for symbol in term.free_symbols}


def without(term: sp.Expr, symbols: Iterable[sp.Symbol]) -> sp.Expr:
    """Return a monomial in which `symbols` are constants."""
    return sp.S(term.xreplace(dict.fromkeys(symbols, sp.S.One)))


def pinned(symbols: Iterable[sp.Symbol]) -> list[sp.Expr]:
    """Return the monomials that are bounded if `symbols` are constants."""
    return [x**sign for x in sp.ordered(symbols) for sign in (1, -1)]


def with_units(term: sp.Expr, *, convex: bool) -> sp.Expr:
    """Give a term the only powers of L and the initial error with which it has the error's unit."""
    error = L * DISTANCE**2 if convex else L * Delta
    gradient = L * DISTANCE if convex else sp.sqrt(L) * sp.sqrt(Delta)
    degree = sum(exponent(term, scale) for scale in GRADIENT_SCALES)
    units = error * L ** (exponent(term, gam) - exponent(term, mu)) / gradient**degree
    return sp.expand_power_base(without(term, (L, Delta, DISTANCE)) * units)


def before_tuning(term: sp.Expr) -> sp.Expr:
    """Return the c gam^k that gives the tuned `term` when it is balanced against 1 / (gam T)."""
    return sp.expand_power_base((term * gam * T) ** (1 / (1 + exponent(term, T))) / (gam * T))


def is_bounded_by(term: sp.Expr, order: Monomials, bounded: Monomials) -> bool | None:
    """Return whether term = O(order) wherever `bounded` are O(1); None if that is not settled.

    It is so exactly if the term is a weighted geometric mean of the order's terms, times powers of
    bounded monomials. A solver proposes the weights, and they are checked as fractions.
    """
    return _is_bounded_by(term, (*order,), (*dict.fromkeys(bounded),))


@lru_cache(maxsize=4096)  # the claims near one claim pose mostly the same programs
def _is_bounded_by(term: sp.Expr, order: Monomials, bounded: Monomials) -> bool | None:
    symbols = sorted(symbols_of([term, *order, *bounded]), key=str)
    sums_weights = [1] * len(order) + [0] * len(bounded)
    matrix = np.vstack([exponents_of([*order, *bounded], symbols).T, sums_weights])
    target = np.append(exponents_of([term], symbols), 1)

    solution = linprog(
        np.ones(len(sums_weights)), A_eq=matrix.astype(float), b_eq=target.astype(float)
    )
    if not solution.success:
        return False if solution.status == _INFEASIBLE else None

    weights = [Fraction(x).limit_denominator(_MAX_DENOMINATOR) for x in solution.x]
    is_exact = min(weights) >= 0 and (matrix @ np.array(weights) == target).all()
    return True if is_exact else None


def is_unbounded(term: sp.Expr, bounded: Monomials) -> bool:
    """Return whether a term can grow while `bounded` are O(1)."""
    return is_bounded_by(term, [sp.S.One], bounded) is False


def exponents_of(terms: Monomials, symbols: Sequence[sp.Symbol]) -> Array:
    """Return the exponents (terms, symbols) as fractions."""
    powers = [term.as_powers_dict() for term in terms]
    rows = [[Fraction(power.get(x, 0)) for x in symbols] for power in powers]
    return np.array(rows, dtype=object).reshape(len(terms), len(symbols))
