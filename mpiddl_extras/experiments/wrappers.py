"""Problems that only the experiments need, as wrappers of the library's."""

from collections.abc import Iterator
from typing import Any

import numpy as np

from bench.harness.wrappers import ProblemWrapper
from mpiddl.arrays import Array
from mpiddl.errors import ConfigurationError
from mpiddl.problems import GRAD_READY, PARAMS_NEEDED, Event
from mpiddl.problems.quadratic import Quadratic


class AtMinimum(ProblemWrapper):
    """A problem whose workers start at x*, so that noise alone moves them; x* must be known."""

    def start(self) -> Array:
        """Return x* (d,)."""
        if self.optimum is None:
            raise ConfigurationError(f"{self.name} has no known minimizer: use another problem")
        return self.optimum.astype(self.dtype)


class UnequalCurvature(ProblemWrapper):
    """A quadratic with f_i(x) = f(x) + spread c_i |x|^2 / 2 + <s_i, x>.

    The c_i are the coefficients of the shifts s_i = sqrt(zeta2) c_i u. They sum to zero, so f and
    its minimum are unchanged. The model has one layer. See exact/curvature.py for the analysis.
    """

    inner: Quadratic

    def __init__(self, inner: Quadratic, spread: float) -> None:
        super().__init__(inner)
        zero = np.zeros(self.layout.size)
        shifts = [inner.full_gradient(zero, worker) for worker in range(self.workers)]
        scale = np.linalg.norm(shifts) / np.sqrt(self.workers)  # sqrt(zeta2)
        self.curvatures = [spread * float(s.sum()) / np.sqrt(s.size) / scale for s in shifts]

    def batch(self, worker: int, step: int) -> Any:
        """Return noise plus shift (d,), and the worker index."""
        return self.inner.batch(worker, step), worker

    def gradient(self, x: Array, batch: Any, out: Array) -> Iterator[tuple[Event, int]]:
        """Write g_i at `x` (d,) into `out` (d,)."""
        extra, worker = batch
        yield PARAMS_NEEDED, 0
        for _ in self.inner.gradient(x, extra, out):
            pass
        out += self.curvatures[worker] * x
        yield GRAD_READY, 0

    def full_gradient(self, x: Array, worker: int | None = None) -> Array:
        """Return grad f(x) or grad f_i(x), (d,)."""
        grad = self.inner.full_gradient(x, worker)
        return grad if worker is None else grad + self.curvatures[worker] * x
