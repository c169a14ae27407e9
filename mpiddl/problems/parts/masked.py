"""Masked prediction: the model reads the whole sequence and is scored at selected positions.

a = (characters, positions)      z = F(characters) at these positions      gradient elsewhere: 0
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import numpy as np

from mpiddl.arrays import Array, namespace
from mpiddl.problems.parts import Layer, Steps


class MaskedPrediction(Layer):
    """Apply F = `inner` to `length` characters and select its outputs at distinct positions."""

    stored_name = "Asked"  # in the hashes of checkpoints

    def __init__(self, length: int, inner: Layer) -> None:
        self.names, self.shapes = inner.names, inner.shapes
        self._length, self._inner = length, inner

    def initialize(self, w: Sequence[Array], streams: Iterator[np.random.Generator]) -> None:
        """Initialize F."""
        self._inner.initialize(w, streams)

    def forward(self, w: Sequence[Array], a: Array) -> Steps[tuple[Array, Any]]:
        """Return z (b, positions, C)."""
        z, saved = yield from self._inner(w, a[:, : self._length])
        index = namespace(a).arange(len(a))[:, None], a[:, self._length :].astype(np.intp)
        return z[index], (z.shape, index, saved)

    def backward(self, w: Sequence[Array], kept: Any, e: Array, g: Sequence[Array]) -> Steps[Array]:
        """Scatter `e` to the selected positions and backpropagate through F."""
        shape, index, saved = kept
        scattered = namespace(e).zeros(shape, dtype=e.dtype)
        scattered[index] = e
        return (yield from self._inner.backpropagate(w, saved, scattered, g))
