"""Base class for problems: option validation, layers and controlled heterogeneity.

The option `zeta2` adds a known amount of heterogeneity to any problem:

    f_i(x) := f_i(x) + <s_i, x>       s_i = sqrt(zeta2) c_i u      u = (1, .., 1)/sqrt(d)
    c_i = cos(2 pi i/n), scaled to (1/n) sum c_i^2 = 1;  sum c_i = 0;  one worker: c = 0

The shifts sum to zero, so f, its minimum and all Hessians are unchanged. If the workers are
otherwise identical, (1/n) sum |grad f_i - grad f|^2 = zeta2 at every x. c is the slowest-mixing
eigenvector of a ring of n workers, the worst case for gossip.

Stochastic gradients use the problem's dtype, float32 or float64. `loss`, `full_gradient`, `noise2`
and `heterogeneity2` accept either dtype and evaluate, in float64, the f defined by the stored
(possibly float32) data.
"""

from collections.abc import Mapping
from contextlib import suppress
from math import nan, sqrt
from typing import Any

import numpy as np

from mpiddl.arrays import Array
from mpiddl.devices import device_of
from mpiddl.errors import ConfigurationError
from mpiddl.layout import Layout
from mpiddl.system.validation import MAX_WORKERS, require_at_most, require_integer, require_number

IGNORE_OVERFLOW = np.errstate(over="ignore", invalid="ignore")  # training reports divergence


def _dtype(value: Any) -> np.dtype[Any]:
    with suppress(TypeError):
        for known in (np.dtype(np.float32), np.dtype(np.float64)):
            if np.dtype(value) == known:
                return known
    raise ConfigurationError(f"dtype {value}: problems compute in float32 or float64")


def _cosines(n: int) -> Array:
    """Return c (n,): a cosine over the ring with mean 0 and mean square 1; n = 1: 0."""
    c = np.cos(2 * np.pi * np.arange(n) / n)
    c -= c.mean()
    return c / np.sqrt(np.mean(c * c)) if n > 1 else c


class BaseProblem:
    """Base class for n objectives over one parameter vector.

    `name` appears in results. `dtype` is that of x, the batches and the stochastic gradients. The
    heterogeneity `zeta2` is treated as 0 for a single worker.
    """

    def __init__(
        self,
        name: str,
        workers: int,
        seed: int,
        layout: Layout,
        dtype: Any,
        zeta2: float = 0.0,
    ) -> None:
        self.name = name
        self.workers = require_integer("workers", workers, 1)
        require_at_most(self.workers, MAX_WORKERS, "workers")
        self.seed = require_integer("seed", seed, 0)

        self.layout = layout
        self.options: Mapping[str, Any] = {}
        self.dtype = _dtype(dtype)
        self._spans = tuple(layout.span(layer) for layer in range(len(layout.names)))

        zeta2 = require_number("zeta2", zeta2)
        self._zeta2 = zeta2 if self.workers > 1 else 0.0
        self._shifts = _cosines(self.workers) * sqrt(zeta2 / layout.size)  # one entry of each s_i

    def _on_device(self, data: Array, like: Array) -> Array:
        """Return the constant host array `data` on the device of `like`; it is uploaded once."""
        if (device := device_of(like)) is None:
            return data
        copies = vars(self).setdefault("_device_copies", {})
        if (key := (id(data), device)) not in copies:
            copies[key] = device.namespace.asarray(data), data  # keeps the id in use
        return copies[key][0]

    def full_gradient(self, x: Array, worker: int | None = None) -> Array:
        """Return grad f(x), or grad f_i(x) of one worker, exactly; float64 (d,), a new array."""
        raise NotImplementedError

    def test_accuracy(self, x: Array) -> float:
        """Return the accuracy of `x` (d,) on the held-out data, or NaN if there is none."""
        return nan

    def heterogeneity2(self, x: Array) -> float:
        """Return (1/n) sum_i |grad f_i(x) - grad f(x)|^2 at `x` (d,), exactly."""
        mean = self.full_gradient(x)
        offsets = (self.full_gradient(x, worker) - mean for worker in range(self.workers))
        return float(sum(difference @ difference for difference in offsets)) / self.workers
