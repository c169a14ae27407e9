"""A residual connection, z = a + F(a), which passes gradients directly to earlier layers.

Source  K. He, X. Zhang, S. Ren, J. Sun, "Deep residual learning for image recognition", CVPR 2016.
        arXiv:1512.03385
"""

from collections.abc import Iterator
from typing import Any

import numpy as np

from mpiddl.arrays import Array
from mpiddl.problems.parts import Arrays, Events, Layer


class Residual(Layer):
    """Add the input to the output of `inner`; both must have the same shape."""

    def __init__(self, inner: Layer) -> None:
        self.names = inner.names
        self.shapes = inner.shapes
        self._inner = inner

    def initialize(self, w: Arrays, streams: Iterator[np.random.Generator]) -> None:
        """Initialize `inner`."""
        self._inner.initialize(w, streams)

    def forward(self, w: Arrays, inputs: Array, /) -> Events[tuple[Array, Any]]:
        """Return a + F(a)."""
        z, saved = yield from self._inner(w, inputs)
        return inputs + z, saved

    def backward(self, w: Arrays, saved: Any, grad_output: Array, g: Arrays, /) -> Events[Array]:
        """Return `grad_output` plus the input gradient of F."""
        grad_input = yield from self._inner.backpropagate(w, saved, grad_output, g)
        return grad_output + grad_input
