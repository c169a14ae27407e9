"""A dense layer: z = a W + c.

    grad W = a' grad z      grad c = sum of grad z over rows      grad a = grad z W'

The weights and the bias are separate arrays. They give large and tiny messages, which shows the
benefit of tensor fusion. The input a may have any number of leading axes.
"""

from collections.abc import Iterator
from itertools import pairwise

import numpy as np

from mpiddl.arrays import Array, namespace
from mpiddl.problems import GRAD_READY, PARAMS_NEEDED
from mpiddl.problems.parts import Arrays, Events, Layer, Sequential
from mpiddl.problems.parts.tanh import Tanh


class Dense(Layer):
    """A fully connected layer from `inputs` to `outputs` features, with a bias.

    W is initialized from N(0, gain^2/inputs) and c to 0; a `gain` of 1 preserves the mean square.
    The input of a `first` layer depends only on the data, so its gradient is not computed.

    >>> from mpiddl.problems.parts.dense import Dense
    >>> layer = Dense(inputs=64, outputs=10)
    >>> dict(zip(layer.names, layer.shapes))
    {'weights': (64, 10), 'bias': (10,)}
    """

    names = ("weights", "bias")

    def __init__(
        self, inputs: int, outputs: int, gain: float = 1.0, *, first: bool = False
    ) -> None:
        self.shapes = ((inputs, outputs), (outputs,))
        self._gain = gain
        self._first = first

    def initialize(self, w: Arrays, streams: Iterator[np.random.Generator]) -> None:
        """Initialize the weights."""
        draws = next(streams).standard_normal(self.shapes[0])
        w[0][...] = self._gain * draws / np.sqrt(self.shapes[0][0])

    def forward(self, w: Arrays, inputs: Array, /) -> Events[tuple[Array, Array]]:
        """Return z (.., outputs)."""
        yield PARAMS_NEEDED, 0  # the caller may now wait for the update of w[0]
        z = inputs.reshape(-1, inputs.shape[-1]) @ w[0]
        yield PARAMS_NEEDED, 1
        z += w[1]
        return z.reshape(*inputs.shape[:-1], z.shape[-1]), inputs

    def backward(
        self, w: Arrays, saved: Array, grad_output: Array, g: Arrays, /
    ) -> Events[Array | None]:
        """Return the input gradient, or None for the first layer."""
        rows = saved.reshape(-1, saved.shape[-1])
        grad_output = grad_output.reshape(-1, grad_output.shape[-1])
        self._sum_rows(grad_output, g[1])
        yield GRAD_READY, 1  # g[1] is final and may be sent
        namespace(grad_output).matmul(rows.T, grad_output, out=g[0])
        grad_input = None if self._first else (grad_output @ w[0].T).reshape(saved.shape)
        yield GRAD_READY, 0
        return grad_input

    def _sum_rows(self, grad_output: Array, out: Array) -> None:
        """Write the sum of the rows of `grad_output` (k, outputs) into `out`."""
        grad_output.sum(axis=0, out=out)


def perceptron(*widths: int) -> Sequential:
    """Return dense layers from widths[0] inputs to widths[-1] outputs, with tanh between them."""
    layers: list[Layer] = []
    for j, (inputs, outputs) in enumerate(pairwise(widths)):
        layers += [Tanh()] * (j > 0)
        layers.append(Dense(inputs, outputs, first=j == 0))
    return Sequential(*layers)
