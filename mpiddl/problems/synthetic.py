"""Synthetic objectives with exact constants, additive noise and per-worker gradient shifts.

    f_i(x) = f(x) + <s_i, x>          g_i(x) = grad f(x) + s_i + N(0, sigma2/d I)      s_i: base.py

Known exactly
        zeta2, at every x. The noise has E|.|^2 = sigma2 at every x and is independent over
        workers and steps.
"""

from collections.abc import Iterator
from math import sqrt
from typing import Any

import numpy as np

from mpiddl.arrays import Array, Purpose, namespace, random_stream
from mpiddl.errors import ConfigurationError
from mpiddl.layout import Layout
from mpiddl.problems import GRAD_READY, PARAMS_NEEDED, Constants, Event
from mpiddl.problems.base import IGNORE_OVERFLOW, BaseProblem
from mpiddl.system.validation import require_integer, require_number


def _equal_layers(d: int, layers: int) -> Layout:
    """Return d entries as `layers` pieces whose sizes differ by one at most."""
    if layers > d:
        raise ConfigurationError(f"layers = {layers}: must be at most the dimension d = {d}")
    shapes = tuple((d // layers + (layer < d % layers),) for layer in range(layers))
    return Layout(tuple(f"piece{layer}" for layer in range(layers)), shapes)


class SyntheticProblem(BaseProblem):
    """An objective f with noise and shifts. Subclasses define f, and its minimum if not 0.

    `curvature` holds L and mu of f, and `sigma2` is E|noise|^2, total over coordinates. x0 has
    equal entries and the norm `radius`. x is split into 1 to d nearly equal `layers`.
    """

    optimum: Array | None

    def __init__(
        self,
        name: str,
        workers: int,
        seed: int,
        *,
        d: int,
        curvature: tuple[float, float | None],
        sigma2: float = 1.0,
        zeta2: float = 0.0,
        radius: float = 1.0,
        layers: int = 1,
        dtype: Any = np.float64,
    ) -> None:
        layout = _equal_layers(d, require_integer("layers", layers, 1))
        super().__init__(name, workers, seed, layout, dtype, zeta2)

        self._sigma2 = require_number("sigma2", sigma2)
        self._noise_std = sqrt(self._sigma2 / d)
        self._start = np.full(d, require_number("radius", radius) / sqrt(d), dtype=self.dtype)
        self.constants = Constants(*curvature, self._sigma2, self._zeta2, f_star=0.0)

    def _value(self, x: Array) -> float:
        """Return f at `x`, float64 (d,)."""
        raise NotImplementedError

    def _span_gradient(self, x: Array, out: Array, span: slice) -> None:
        """Write the slice `span` of grad f to `out`, given the same slice `x`; f is separable."""
        raise NotImplementedError

    def start(self) -> Array:
        """Return x0 (d,), the same on every rank."""
        return self._start.copy()

    def normal(self, worker: int, step: int) -> Array:
        """Return the standard normal vector (d,) behind the noise of `worker` at `step`."""
        rng = random_stream(self.seed, Purpose.NOISE, worker, step)
        return rng.standard_normal(self.layout.size)

    def batch(self, worker: int, step: int) -> Array:
        """Return the noise plus shift for this worker and step, as a new array (d,)."""
        noise = self.normal(worker, step)
        noise *= self._noise_std
        noise += self._shifts[worker]
        return noise.astype(self.dtype, copy=False)

    def gradient(self, x: Array, batch: Array, out: Array) -> Iterator[tuple[Event, int]]:
        """Write g_i at `x` (d,) into `out` (d,), yielding the events of `Problem.gradient`."""
        layers = range(len(self._spans))
        batch = namespace(x).asarray(batch)
        for layer in layers:
            yield PARAMS_NEEDED, layer
        for layer in reversed(layers):
            span = self._spans[layer]
            self._differentiate(x[span], out[span], span)
            out[span] += batch[span]
            yield GRAD_READY, layer

    @IGNORE_OVERFLOW
    def _differentiate(self, x: Array, out: Array, span: slice) -> None:
        self._span_gradient(x, out, span)

    @IGNORE_OVERFLOW
    def loss(self, x: Array) -> float:
        """Return f at `x` (d,), which is the mean of all f_i."""
        return self._value(np.asarray(x, dtype=np.float64))

    def full_gradient(self, x: Array, worker: int | None = None) -> Array:
        """Return grad f(x), or grad f_i(x) of one worker, exactly; float64 (d,), a new array."""
        out = np.empty(self.layout.size)
        self._differentiate(np.asarray(x, dtype=np.float64), out, slice(0, out.size))
        if worker is not None:
            out += self._shifts[worker]
        return out

    def noise2(self, x: Array) -> float:
        """Return E|g_i(x) - grad f_i(x)|^2: sigma2, at every x and for every worker."""
        return self._sigma2
