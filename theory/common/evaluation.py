"""Numerical evaluation of SymPy expressions, compiled once and called with symbol values."""

from collections.abc import Mapping
from functools import lru_cache, partial
from typing import Any

import mpmath
import numpy as np
import sympy as sp

_lambdify = lru_cache(maxsize=1024)(partial(sp.lambdify, docstring_limit=0))


def with_tolerance(condition: sp.Rel) -> sp.Rel:
    """Allow rounding on weak inequalities: gam = 1/L must pass gam L <= 1."""
    if not isinstance(condition, sp.Rel):  # such as gam > 0, which SymPy knows to be true
        return condition
    left = condition.lhs
    right = condition.rhs
    slack = sp.Float(1e-12) * (1 + sp.Abs(left) + sp.Abs(right))
    if isinstance(condition, sp.Le):
        return sp.Le(left, right + slack, evaluate=False)
    if isinstance(condition, sp.Ge):
        return sp.Ge(left + slack, right, evaluate=False)
    return condition


class CompiledExpression:
    """An expression compiled for NumPy, called with a mapping of symbol names to values."""

    _module = "numpy"

    def __init__(self, name: str, expression: sp.Basic) -> None:
        self.name = name
        self.symbol_names = sorted({str(x) for x in expression.free_symbols})
        self.function = _lambdify(tuple(self.symbol_names), expression, self._module)

    def __call__(self, values: Mapping[str, float]) -> Any:
        """Return the value; raise ValueError if a symbol has no value."""
        if missing := [x for x in self.symbol_names if x not in values]:
            raise ValueError(f"{self.name} needs values for: {', '.join(missing)}")
        try:
            return self.function(*(values[x] for x in self.symbol_names))
        except NameError as error:
            raise ValueError(
                f"{self.name} uses the function {error.name}, which {self._module} lacks"
            ) from None


class PreciseExpression(CompiledExpression):
    """An expression evaluated with 50 digits, to avoid cancellation in terms like 1 - rho^(2T)."""

    _module = "mpmath"

    def __init__(self, name: str, expression: sp.Basic) -> None:
        super().__init__(name, expression)
        limits = [limit for total in expression.atoms(sp.Sum) for limit in total.limits]
        self._in_limits = {str(x) for limit in limits for x in limit.free_symbols}

    def __call__(self, values: Mapping[str, float]) -> float:
        """Return the value; raise ValueError if a symbol has no value."""
        exact = {x: _number(values[x]) for x in self.symbol_names if x in values}
        exact |= {x: int(exact[x]) for x in self._in_limits & exact.keys() if exact[x] % 1 == 0}
        with mpmath.workdps(50):
            return float(super().__call__(exact))


def _number(value: float) -> Any:
    """Convert integers, which may be summation limits, to `int` and other numbers to `mpf`."""
    is_integer = isinstance(value, int | np.integer)
    return int(value) if is_integer else mpmath.mpf(float(value))
