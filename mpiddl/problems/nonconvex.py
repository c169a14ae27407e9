"""A smooth, bounded, nonconvex function with a single minimum.

    f(x) = sum_j (L/2) x_j^2/(1 + x_j^2)       f_j' = L x_j/(1 + x_j^2)^2
    f_j'' = L (1 - 3 x_j^2)/(1 + x_j^2)^3      in [-L/4, L]: L at 0, -L/4 at 1

Known exactly
        smooth with L, not convex (mu unknown), unique minimum f(0) = 0, |f_j'| <= 0.3248 L.
"""

from typing import Any

import numpy as np

from mpiddl.arrays import Array, namespace
from mpiddl.problems import problems
from mpiddl.problems.synthetic import SyntheticProblem
from mpiddl.system.validation import require_integer, require_number


def nonconvex_value(L: float, x: Array) -> float:
    """Return f at `x`, float64 (d,)."""
    square = np.minimum(x * x, 1e300)  # an inf would give inf/inf
    return 0.5 * L * float(np.sum(square / (1.0 + square)))


def nonconvex_gradient(L: float, x: Array, out: Array) -> Array:
    """Write grad f at `x` (b,) into `out` (b,) and return it."""
    xp = namespace(x)
    xp.multiply(x, x, out=out)
    out += 1.0
    out *= out
    xp.divide(x, out, out=out)
    out *= L
    return out


@problems.register("nc")
class NonConvex(SyntheticProblem):
    """A smooth nonconvex function with one minimum and exact constants.

    `d` is the number of parameters, at least 1. `L` is the smoothness, above 0. `options` are
    sigma2, zeta2, radius, layers and dtype, see `SyntheticProblem`.
    """

    def __init__(
        self, workers: int, seed: int, *, d: int = 10, L: float = 1.0, **options: Any
    ) -> None:
        self._L = require_number("L", L, strict=True)
        d = require_integer("d", d, 1)
        super().__init__("nc", workers, seed, d=d, curvature=(self._L, None), **options)
        self.optimum = np.zeros(d)

    def _value(self, x: Array) -> float:
        return nonconvex_value(self._L, x)

    def _span_gradient(self, x: Array, out: Array, span: slice) -> None:
        nonconvex_gradient(self._L, x, out)
