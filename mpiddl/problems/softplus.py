"""A tilted softplus function: strongly convex and asymmetric.

    f(x) = sum_j log(1 + exp(a x_j))/a - c x_j + mu x_j^2/2      f_j' = q(a x_j) - c + mu x_j
    f_j'' = a q (1 - q) + mu in (mu, a/4 + mu]                   q(z) = 1/(1 + exp(-z))

Known exactly
        L = a/4 + mu, attained at 0; mu, approached as |x| grows; x* (equal entries) by Newton
Why     f' is nonlinear, so noise biases the mean iterate. The number of local steps therefore
        affects the loss even with homogeneous workers (local-sgd-convex-iid, local-sgd-sc-iid).
"""

from dataclasses import replace
from typing import Any

import numpy as np

from mpiddl.arrays import Array
from mpiddl.problems import problems
from mpiddl.problems.logistic import error_probabilities
from mpiddl.problems.minimum import newton
from mpiddl.problems.synthetic import SyntheticProblem
from mpiddl.system.validation import require_integer, require_number


@problems.register("softplus")
class Softplus(SyntheticProblem):
    """An asymmetric function on which noise biases local steps.

    `d` is the number of parameters, at least 1. The steepness `a` and the strong convexity `mu` are
    above 0, and `c` is the tilt. `options` as in `SyntheticProblem`.
    """

    def __init__(
        self,
        workers: int,
        seed: int,
        *,
        d: int = 10,
        a: float = 4.0,
        c: float = 0.2,
        mu: float = 0.1,
        **options: Any,
    ) -> None:
        self._steepness = require_number("a", a, strict=True)
        self._mu = require_number("mu", mu, strict=True)
        self._tilt = require_number("c", c, -np.inf)

        curvature = (self._steepness / 4 + self._mu, self._mu)
        d = require_integer("d", d, 1)
        super().__init__("softplus", workers, seed, d=d, curvature=curvature, **options)

        minimiser = newton(self._derivative, self._hessian, np.zeros(1))
        self.optimum = np.full(d, minimiser[0])
        self.constants = replace(self.constants, f_star=self.loss(self.optimum))

    def _derivative(self, x: Array) -> Array:
        # error_probabilities(z) = 1/(1 + exp(z)) = q(-z)
        return error_probabilities(-self._steepness * x) - self._tilt + self._mu * x

    def _hessian(self, x: Array) -> Array:
        q = error_probabilities(self._steepness * x)
        return np.diag(self._steepness * q * (1.0 - q) + self._mu)

    def _value(self, x: Array) -> float:
        softplus = np.logaddexp(0.0, self._steepness * x) / self._steepness
        return float(np.sum(softplus - self._tilt * x + 0.5 * self._mu * x * x))

    def _span_gradient(self, x: Array, out: Array, span: slice) -> None:
        out[...] = self._derivative(x)
