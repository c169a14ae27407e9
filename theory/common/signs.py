"""A search for values at which an expression is negative, where no proof of its sign is found."""

from collections.abc import Sequence

import numpy as np
import sympy as sp

from theory.common.algebra import GENERATORS
from theory.symbols import RANGE

POINTS = 20_000
MIN_ADMITTED = 100  # points; with fewer, the search says nothing
DECADES = 6  # on each side of 1, over which a value is drawn
NEAR_ONE = 4  # half of the values are below this, since most conditions compare with 1 or 2


def may_be_negative(expression: sp.Expr, conditions: Sequence[sp.Basic]) -> bool:
    """Return False only if many random points meet the conditions, and none gives a value < 0."""
    while generators := expression.free_symbols & GENERATORS.keys():
        expression = expression.xreplace({x: sp.Pow(*GENERATORS[x]) for x in generators})

    named = sp.Tuple(expression, *conditions).free_symbols
    ranges = [limit for x in named for limit in RANGE.get(x.name, ())]
    formulas = sp.Tuple(expression, *conditions, *ranges)
    symbols = sorted(formulas.free_symbols, key=str)

    rng = np.random.default_rng(0)
    try:
        with np.errstate(all="ignore"):
            values, *tests = sp.lambdify(symbols, [*formulas])(*(_draw(x, rng) for x in symbols))
            admitted = np.all(np.broadcast_arrays(np.isfinite(values), *tests), axis=0)
    except (NameError, NotImplementedError, TypeError):  # NumPy lacks one of the functions
        return True
    return bool(admitted.sum() < MIN_ADMITTED or np.any(admitted & (values < 0)))


def _draw(symbol: sp.Symbol, rng: np.random.Generator) -> np.ndarray:
    """Return values that meet a symbol's own assumptions."""
    wide = 10 ** rng.uniform(-DECADES, DECADES, POINTS)
    values = np.where(rng.random(POINTS) < 1 / 2, wide, rng.uniform(0, NEAR_ONE, POINTS))
    if symbol.is_integer:
        values = np.floor(values) + bool(symbol.is_positive)
    if not symbol.is_nonnegative:
        values *= rng.choice([-1, 1], POINTS)
    return values
