"""A residual connection, z = a + F(a), which passes gradients directly to earlier layers.

Source  K. He, X. Zhang, S. Ren, J. Sun, "Deep residual learning for image recognition", CVPR 2016.
        arXiv:1512.03385
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import numpy as np

from mpiddl.arrays import Array
from mpiddl.problems.parts import Layer, Steps


class Residual(Layer):
    """Add the input to the output of `inner`; both must have the same shape."""

    def __init__(self, inner: Layer) -> None:
        self.names, self.shapes, self._inner = inner.names, inner.shapes, inner

    def initialize(self, w: Sequence[Array], streams: Iterator[np.random.Generator]) -> None:
        """Initialize `inner`."""
        self._inner.initialize(w, streams)

    def forward(self, w: Sequence[Array], a: Array) -> Steps[tuple[Array, Any]]:
        """Return a + F(a)."""
        z, saved = yield from self._inner(w, a)
        return a + z, saved

    def backward(self, w: Sequence[Array], kept: Any, e: Array, g: Sequence[Array]) -> Steps[Array]:
        """Return `e` plus the input gradient of F."""
        grad_input = yield from self._inner.backpropagate(w, kept, e, g)
        return e + grad_input
