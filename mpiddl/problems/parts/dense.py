"""A dense layer: z = a W + c.

    grad W = a' e      grad c = sum of e over rows      grad a = e W'

The weights and the bias are separate arrays. They give large and tiny messages, which shows the
benefit of tensor fusion. `a` (.., inputs) may have any number of leading axes.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import pairwise

import numpy as np

from mpiddl.arrays import Array, namespace
from mpiddl.problems import NEED, READY
from mpiddl.problems.parts import Chain, Layer, Steps
from mpiddl.problems.parts.tanh import Tanh


class Dense(Layer):
    """A fully connected layer with a bias.

    Parameters
    ----------
    inputs, outputs : int
        Widths of `a` and of z.
    gain : float
        W is initialized from N(0, gain^2/inputs) and c to 0. A gain of 1 preserves the mean square.
    first : bool
        Whether the input depends only on the data, so that its gradient is not needed.
    """

    names = ("weights", "bias")

    def __init__(
        self, inputs: int, outputs: int, gain: float = 1.0, *, first: bool = False
    ) -> None:
        self.shapes = ((inputs, outputs), (outputs,))
        self._gain, self._first = gain, first

    def initialize(self, w: Sequence[Array], streams: Iterator[np.random.Generator]) -> None:
        """Initialize the weights."""
        draws = next(streams).standard_normal(self.shapes[0])
        w[0][...] = self._gain * draws / np.sqrt(self.shapes[0][0])

    def forward(self, w: Sequence[Array], a: Array) -> Steps[tuple[Array, Array]]:
        """Return z (.., outputs)."""
        yield NEED, 0  # w[0] is about to be read: the caller may first wait for its update
        z = a.reshape(-1, a.shape[-1]) @ w[0]
        yield NEED, 1
        z += w[1]
        return z.reshape(*a.shape[:-1], z.shape[-1]), a

    def backward(
        self, w: Sequence[Array], kept: Array, e: Array, g: Sequence[Array]
    ) -> Steps[Array | None]:
        """Return the input gradient, or None for the first layer."""
        inputs, e = kept.reshape(-1, kept.shape[-1]), e.reshape(-1, e.shape[-1])
        self._sum_rows(e, g[1])
        yield READY, 1  # the gradient g[1] is final and may be sent
        namespace(e).matmul(inputs.T, e, out=g[0])
        grad_input = None if self._first else (e @ w[0].T).reshape(kept.shape)
        yield READY, 0
        return grad_input

    def _sum_rows(self, e: Array, out: Array) -> None:
        """Write the sum of the rows of `e` (k, outputs) into `out`."""
        e.sum(axis=0, out=out)


def perceptron(*widths: int) -> Chain:
    """Return dense layers from widths[0] inputs to widths[-1] outputs, with tanh between them."""
    parts: list[Layer] = []
    for j, (inputs, outputs) in enumerate(pairwise(widths)):
        parts += [Tanh()] * (j > 0)
        parts.append(Dense(inputs, outputs, first=j == 0))
    return Chain(*parts)
