"""A dummy model for timing the training loop.

The gradient is a fixed Gaussian vector, produced layer by layer. Its compute time is a parameter of
the run, as if an accelerator did the work. The loss is 0, so evaluation takes no time.
"""

from collections.abc import Iterator
from typing import Any

import numpy as np

from mpiddl.arrays import Array, Purpose, random_stream
from mpiddl.layout import Layout
from mpiddl.problems import GRAD_READY, PARAMS_NEEDED, Constants, Event
from mpiddl.problems.base import BaseProblem


class ConstantGradient(BaseProblem):
    """A float32 problem with a constant gradient and zero loss."""

    constants = Constants(L=None, mu=None, sigma2=None, zeta2=None, f_star=0.0)
    optimum = None
    _counts_as_builtin = True  # so that the loop adds no copy to the steps that are timed

    def __init__(self, workers: int, layout: Layout) -> None:
        super().__init__("constant_gradient", workers, 0, layout, np.float32)
        random = random_stream(0, Purpose.NOISE)
        self._fixed_gradient = random.standard_normal(layout.size, dtype=np.float32)

    def start(self) -> Array:
        """Return the zero vector (d,)."""
        return np.zeros_like(self._fixed_gradient)

    def batch(self, worker: int, step: int) -> None:
        """Return None: there is no data."""

    def gradient(self, x: Array, batch: Any, out: Array) -> Iterator[tuple[Event, int]]:
        """Copy the gradient into `out` (d,)."""
        layers = range(len(self.layout.names))
        yield from ((PARAMS_NEEDED, layer) for layer in layers)
        for layer in reversed(layers):
            span = self._spans[layer]
            out[span] = self._fixed_gradient[span]
            yield GRAD_READY, layer

    def loss(self, x: Array) -> float:
        """Return 0."""
        return 0.0

    def full_gradient(self, x: Array, worker: int | None = None) -> Array:
        """Return the zero vector (d,)."""
        return np.zeros(x.size)

    def noise2(self, x: Array) -> float:
        """Return 0."""
        return 0.0
