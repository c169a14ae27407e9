"""Learned positional embeddings.

Source  J. Gehring et al., "Convolutional sequence to sequence learning", ICML 2017.
        arXiv:1705.03122
Paper   z_t = a_t + P_t        P (T, p) is initialized from N(0, 1/p)
Backward pass
        grad P_t = sum of grad z_t over rows      grad a = grad z

Attention needs them because it does not otherwise depend on the order of its inputs.
"""

from collections.abc import Iterator

import numpy as np

from mpiddl.arrays import Array
from mpiddl.problems import GRAD_READY, PARAMS_NEEDED
from mpiddl.problems.parts import Arrays, Events, Layer


class PositionalEmbedding(Layer):
    """Add the positional embeddings P to inputs (b, length, width)."""

    names = ("places",)

    def __init__(self, length: int, width: int) -> None:
        self.shapes = ((length, width),)

    def initialize(self, w: Arrays, streams: Iterator[np.random.Generator]) -> None:
        """Initialize P."""
        w[0][...] = next(streams).standard_normal(self.shapes[0]) / np.sqrt(self.shapes[0][1])

    def forward(self, w: Arrays, inputs: Array, /) -> Events[tuple[Array, None]]:
        """Return a + P."""
        yield PARAMS_NEEDED, 0
        return inputs + w[0], None

    def backward(self, w: Arrays, saved: None, grad_output: Array, g: Arrays, /) -> Events[Array]:
        """Return `grad_output` unchanged."""
        grad_output.sum(axis=0, out=g[0])
        yield GRAD_READY, 0
        return grad_output
