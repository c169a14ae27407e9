"""A search for values at which an expression is negative, where no proof of its sign is found."""

from collections.abc import Sequence
from contextlib import suppress

import mpmath
import numpy as np
import sympy as sp

from theory.common.algebra import GENERATORS
from theory.symbols import RANGE

POINTS = 20_000
MIN_ADMITTED = 100  # points; with fewer, the search says nothing
DECADES = 6  # on each side of 1, over which a value is drawn
NEAR_ONE = 4  # half of the values are below this, since most conditions compare with 1 or 2
DIGITS = 80  # with which a negative value is computed again, since rounding may have caused it


def may_be_negative(expression: sp.Expr, conditions: Sequence[sp.Basic]) -> bool:
    """Return False only if a search at many random points finds no admitted value below 0."""
    while generators := expression.free_symbols & GENERATORS.keys():
        expression = expression.xreplace({x: sp.Pow(*GENERATORS[x]) for x in generators})

    # Random points meet no equation, so one for a symbol is substituted.
    for equation in (c for c in conditions if isinstance(c, sp.Eq) and c.lhs.is_Symbol):
        value = {equation.lhs: equation.rhs}
        with suppress(TypeError):  # it may make another condition divide by 0
            conditions = [condition.xreplace(value) for condition in conditions]
            expression = expression.xreplace(value)
    if expression.is_Rational:
        return bool(expression < 0)

    # Too few points may meet all conditions. It then suffices that no point at all is negative.
    exclusions = [condition for condition in conditions if isinstance(condition, sp.Ne)]
    return _may_be_negative(expression, conditions) and _may_be_negative(expression, exclusions)


def _may_be_negative(expression: sp.Expr, conditions: Sequence[sp.Basic]) -> bool:
    """Return False only if many random points meet the conditions, and none gives a value < 0."""
    named = sp.Tuple(expression, *conditions).free_symbols
    ranges = [limit for x in named for limit in RANGE.get(x.name, ())]
    formulas = sp.Tuple(expression, *conditions, *ranges)
    symbols = sorted(formulas.free_symbols, key=str)

    rng = np.random.default_rng(0)
    points = np.array([_draw(x, rng) for x in symbols])
    try:
        with np.errstate(all="ignore"):
            values, *tests = sp.lambdify(symbols, [*formulas])(*points)
            admitted = np.all(np.broadcast_arrays(np.isfinite(values), *tests), axis=0)
    except (NameError, NotImplementedError, TypeError):  # NumPy lacks one of the functions
        return True
    if admitted.sum() < MIN_ADMITTED:
        return True

    precise = sp.lambdify(symbols, expression, modules="mpmath")
    suspects = points.T[admitted & (values < 0)]
    with mpmath.workdps(DIGITS), suppress(ArithmeticError, NameError, TypeError, ValueError):
        return any(mpmath.re(precise(*map(mpmath.mpf, point))) < 0 for point in suspects)
    return True  # mpmath cannot check a value, so NumPy's stands


def _draw(symbol: sp.Symbol, rng: np.random.Generator) -> np.ndarray:
    """Return values that meet a symbol's own assumptions."""
    wide = 10 ** rng.uniform(-DECADES, DECADES, POINTS)
    values = np.where(rng.random(POINTS) < 1 / 2, wide, rng.uniform(0, NEAR_ONE, POINTS))
    if symbol.is_integer:
        values = np.floor(values) + bool(symbol.is_positive)
    if not symbol.is_nonnegative:
        values *= rng.choice([-1, 1], POINTS)
    return values
