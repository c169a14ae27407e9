"""Masked prediction: the model reads the whole sequence and is scored at selected positions.

a = (characters, positions)      z = F(characters) at these positions      gradient elsewhere: 0
"""

from collections.abc import Iterator
from typing import Any

import numpy as np

from mpiddl.arrays import Array, namespace
from mpiddl.problems.parts import Arrays, Events, Layer


class MaskedPrediction(Layer):
    """Apply F = `inner` to `length` characters and select its outputs at distinct positions."""

    def __init__(self, length: int, inner: Layer) -> None:
        self.names = inner.names
        self.shapes = inner.shapes
        self._length = length
        self._inner = inner

    def initialize(self, w: Arrays, streams: Iterator[np.random.Generator]) -> None:
        """Initialize F."""
        self._inner.initialize(w, streams)

    def forward(self, w: Arrays, inputs: Array, /) -> Events[tuple[Array, Any]]:
        """Return z (b, positions, C)."""
        z, inner_saved = yield from self._inner(w, inputs[:, : self._length])
        positions = inputs[:, self._length :].astype(np.intp)
        index = namespace(inputs).arange(len(inputs))[:, None], positions
        return z[index], (z.shape, index, inner_saved)

    def backward(self, w: Arrays, saved: Any, grad_output: Array, g: Arrays, /) -> Events[Array]:
        """Scatter `grad_output` to the selected positions and backpropagate through F."""
        shape, index, inner_saved = saved
        scattered = namespace(grad_output).zeros(shape, dtype=grad_output.dtype)
        scattered[index] = grad_output
        return (yield from self._inner.backpropagate(w, inner_saved, scattered, g))
