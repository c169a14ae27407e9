"""Learned positional embeddings.

Source  J. Gehring et al., "Convolutional sequence to sequence learning", ICML 2017.
        arXiv:1705.03122
Paper   z_t = a_t + P_t        P (T, p) is initialized from N(0, 1/p)
Backward pass
        P_t: sum of e_t over rows      grad a = e

Attention needs them because it does not otherwise depend on the order of its inputs.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import numpy as np

from mpiddl.arrays import Array
from mpiddl.problems import NEED, READY
from mpiddl.problems.parts import Layer, Steps


class PositionalEmbedding(Layer):
    """Add the positional embeddings P to inputs (b, length, width)."""

    names = ("places",)

    def __init__(self, length: int, width: int) -> None:
        self.shapes = ((length, width),)

    def initialize(self, w: Sequence[Array], streams: Iterator[np.random.Generator]) -> None:
        """Initialize P."""
        w[0][...] = next(streams).standard_normal(self.shapes[0]) / np.sqrt(self.shapes[0][1])

    def forward(self, w: Sequence[Array], a: Array) -> Steps[tuple[Array, None]]:
        """Return a + P."""
        yield NEED, 0  # w[0] is about to be read: the caller may first wait for its update
        return a + w[0], None

    def backward(
        self, w: Sequence[Array], kept: None, e: Array, g: Sequence[Array]
    ) -> Steps[Array]:
        """Return e."""
        e.sum(axis=0, out=g[0])
        yield READY, 0  # the gradient g[0] is final and may be sent
        return e
