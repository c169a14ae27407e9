"""Layers without parameters: 2 x 2 average pooling and reshaping.

Source  Y. LeCun, L. Bottou, Y. Bengio, P. Haffner, "Gradient-based learning applied to document
        recognition", Proceedings of the IEEE 1998. Unlike max pooling, averaging is smooth
"""

from collections.abc import Sequence

from mpiddl.arrays import Array, namespace
from mpiddl.problems.parts import Layer, Steps

Shape = tuple[int, ...]


class Pool(Layer):
    """2 x 2 average pooling of (b, height, width, channels); height and width must be even."""

    def forward(self, w: Sequence[Array], a: Array) -> Steps[tuple[Array, Shape]]:
        """Return (b, height/2, width/2, channels)."""
        yield from ()  # a generator without events, since there are no parameters
        z = a[:, ::2] + a[:, 1::2]
        z = z[:, :, ::2] + z[:, :, 1::2]
        z *= 0.25
        return z, a.shape

    def backward(
        self, w: Sequence[Array], kept: Shape, e: Array, g: Sequence[Array]
    ) -> Steps[Array]:
        """Distribute each output gradient equally over its four input pixels."""
        yield from ()
        grad_input = namespace(e).empty(kept, dtype=e.dtype)
        quarter = e * 0.25
        for row in (0, 1):
            for column in (0, 1):
                grad_input[:, row::2, column::2] = quarter
        return grad_input


class Reshape(Layer):
    """Reshape each sample to `shape`."""

    def __init__(self, *shape: int) -> None:
        self._shape = shape

    def forward(self, w: Sequence[Array], a: Array) -> Steps[tuple[Array, Shape]]:
        """Return `a` as (b, *shape)."""
        yield from ()
        return a.reshape(len(a), *self._shape), a.shape

    def backward(
        self, w: Sequence[Array], kept: Shape, e: Array, g: Sequence[Array]
    ) -> Steps[Array]:
        """Return `e` in the shape of `a`."""
        yield from ()
        return e.reshape(kept)
