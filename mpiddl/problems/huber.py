"""Huber and pseudo-Huber functions: convex, quadratic near 0 and linear far from it.

`huber` is the worst case of gradient descent:

    f(x) = sum_j h(x_j)      h(t) = L t^2/2 for |t| <= c,  L c |t| - L c^2/2 beyond

Known exactly
        L, mu = 0 (convex); |f_j'| <= L c; the unique minimum is f(0) = 0
Why     gradient descent with step gam from |x0| = R attains f(x_T) - f* = L R^2/(4 T gam L + 2) if
        c = R/sqrt(d)/(2 T gam L + 1), in exact arithmetic (theorem gd-convex). One coordinate is
        the known extremal function; with equal entries of x0 the sum of d of them is one too.
Source  Drori & Teboulle, "Performance of first-order methods for smooth convex minimization", 2014

`pseudo_huber` is a smooth approximation with bounded gradients:

    f(x) = sum_j a_j c^2 (sqrt(1 + (x_j/c)^2) - 1)      f_j' = a_j x_j/sqrt(1 + (x_j/c)^2)
    f_j'' = a_j/(1 + (x_j/c)^2)^(3/2)                   in (0, a_j]: a_j at 0

Known exactly
        L = max a, mu = 0 (convex, asymptotically linear); the unique minimum is f(0) = 0
        G2 = sum_j (a_j c)^2 + sigma2 + zeta2 bounds (1/n) sum E|g_i|^2 everywhere, and is tight
        as |x| grows: the shifts sum to zero, so there is no cross term
Use     local-sgd-convex-iid: in the linear region, local models drift apart as fast as that theorem
        allows
"""

from typing import Any

import numpy as np

from mpiddl.arrays import Array, namespace
from mpiddl.problems import problems
from mpiddl.problems.quadratic import SPECTRUM, spectrum_of
from mpiddl.problems.synthetic import SyntheticProblem
from mpiddl.system.validation import require_integer, require_number


@problems.register("huber")
class Huber(SyntheticProblem):
    """The Huber function: convex, the worst case of gradient descent.

    It has `d` parameters. The smoothness `L` and the half-width `c` of the quadratic region are
    above 0. `options` are sigma2, zeta2, radius, layers and dtype, see `SyntheticProblem`.
    """

    def __init__(
        self,
        workers: int,
        seed: int,
        *,
        d: int = 10,
        L: float = 1.0,
        c: float = 0.1,
        **options: Any,
    ) -> None:
        self._L = require_number("L", L, strict=True)
        self._c = require_number("c", c, strict=True)
        d = require_integer("d", d, 1)
        super().__init__("huber", workers, seed, d=d, curvature=(self._L, 0.0), **options)
        self.optimum = np.zeros(d)

    def _value(self, x: Array) -> float:
        size = np.abs(x)
        inside = np.minimum(size, self._c)
        return self._L * float(inside @ (size - 0.5 * inside))

    def _span_gradient(self, x: Array, out: Array, span: slice) -> None:
        namespace(x).clip(x, -self._c, self._c, out=out)
        out *= self._L


@problems.register("pseudo_huber")
class PseudoHuber(SyntheticProblem):
    """A smooth Huber function: convex, with bounded gradients.

    `spectrum` (d,) holds the a_j, each above 0. `c` is the scale of the transition from quadratic
    to linear, above 0. `options` as in `SyntheticProblem`.
    """

    def __init__(
        self, workers: int, seed: int, *, spectrum: Any = SPECTRUM, c: float = 1.0, **options: Any
    ) -> None:
        a = spectrum_of(spectrum, strict=True)
        self._c = require_number("c", c, strict=True)
        curvature = (max(a), 0.0)
        super().__init__("pseudo_huber", workers, seed, d=len(a), curvature=curvature, **options)
        self._spectrum = np.array(a, dtype=self.dtype)
        self.optimum = np.zeros(len(a))
        self.G2 = sum((value * self._c) ** 2 for value in a) + self._sigma2 + self._zeta2

    def _value(self, x: Array) -> float:
        t = np.minimum(np.abs(x) / self._c, 1e300)  # an inf would give inf/inf
        sqrt_term = t * (t / (1.0 + np.hypot(1.0, t)))
        return self._c**2 * float(self._spectrum @ sqrt_term)

    def _span_gradient(self, x: Array, out: Array, span: slice) -> None:
        xp = namespace(x)
        xp.divide(x, self._c, out=out)
        xp.hypot(out, 1.0, out=out)
        xp.divide(x, out, out=out)
        out *= self._on_device(self._spectrum, x)[span]
