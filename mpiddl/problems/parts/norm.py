"""Layer normalisation: every vector of features gets mean 0 and variance 1, then gain and bias.

Source  J. Ba, J. Kiros, G. Hinton, "Layer normalization", 2016.  arXiv:1607.06450
Paper   u = (a - mean a)/sqrt(var a + eps)      z = gain u + bias       means over the last axis
Backward pass
        with s = gain grad z:  grad a = (s - mean s - u mean(s u))/sqrt(var a + eps)

Batch normalisation (Ioffe & Szegedy 2015) is avoided because it couples the samples of a batch: n
workers with b samples each would no longer match one worker with n b. Its running statistics would
also be per-worker state outside x.
"""

from collections.abc import Iterator

import numpy as np

from mpiddl.arrays import Array, namespace
from mpiddl.problems import GRAD_READY, PARAMS_NEEDED
from mpiddl.problems.parts import Arrays, Events, Layer

EPSILON = 1e-5


def _mean(a: Array) -> Array:
    """Return the mean of each row of `a` (k, c), (k, 1); a product is ten times as fast as sums."""
    c = a.shape[1]
    return a @ namespace(a).full((c, 1), 1.0 / c, dtype=a.dtype)


class LayerNorm(Layer):
    """Layer normalisation of vectors of `width` features, the last axis of any input."""

    names = ("gain", "bias")

    def __init__(self, width: int) -> None:
        self.shapes = ((width,), (width,))

    def initialize(self, w: Arrays, streams: Iterator[np.random.Generator]) -> None:
        """Initialize the gain to 1 and the bias to 0."""
        w[0][...] = 1.0

    def forward(self, w: Arrays, inputs: Array, /) -> Events[tuple[Array, tuple[Array, Array]]]:
        """Return z, of the shape of `inputs`."""
        u = inputs.reshape(-1, inputs.shape[-1])
        u = u - _mean(u)
        inverse_std = (_mean(u * u) + EPSILON) ** -0.5
        u *= inverse_std
        yield PARAMS_NEEDED, 0
        z = u * w[0]
        yield PARAMS_NEEDED, 1
        z += w[1]
        return z.reshape(inputs.shape), (u, inverse_std)

    def backward(
        self, w: Arrays, saved: tuple[Array, Array], grad_output: Array, g: Arrays, /
    ) -> Events[Array]:
        """Return the input gradient."""
        u, inverse_std = saved
        xp = namespace(grad_output)
        shape = grad_output.shape
        grad_output = grad_output.reshape(u.shape)

        ones = xp.ones(len(grad_output), dtype=grad_output.dtype)
        xp.matmul(ones, grad_output, out=g[1])
        yield GRAD_READY, 1

        xp.matmul(ones, grad_output * u, out=g[0])
        s = grad_output * w[0]
        s -= _mean(s) + u * _mean(s * u)
        s *= inverse_std
        yield GRAD_READY, 0
        return s.reshape(shape)
