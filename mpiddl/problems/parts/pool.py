"""Layers without parameters: 2 x 2 average pooling and reshaping.

Source  Y. LeCun, L. Bottou, Y. Bengio, P. Haffner, "Gradient-based learning applied to document
        recognition", Proceedings of the IEEE 1998. Unlike max pooling, averaging is smooth
"""

from mpiddl.arrays import Array, namespace
from mpiddl.problems.parts import Arrays, Events, Layer

Shape = tuple[int, ...]


class AvgPool(Layer):
    """2 x 2 average pooling of (b, height, width, channels); height and width must be even."""

    def forward(self, w: Arrays, inputs: Array, /) -> Events[tuple[Array, Shape]]:
        """Return (b, height/2, width/2, channels)."""
        yield from ()  # a generator without events, since there are no parameters
        z = inputs[:, ::2] + inputs[:, 1::2]
        z = z[:, :, ::2] + z[:, :, 1::2]
        z *= 0.25
        return z, inputs.shape

    def backward(self, w: Arrays, saved: Shape, grad_output: Array, g: Arrays, /) -> Events[Array]:
        """Distribute each output gradient equally over its four input pixels."""
        yield from ()
        grad_input = namespace(grad_output).empty(saved, dtype=grad_output.dtype)
        quarter = grad_output * 0.25
        for row in (0, 1):
            for column in (0, 1):
                grad_input[:, row::2, column::2] = quarter
        return grad_input


class Reshape(Layer):
    """Reshape each sample to `shape`."""

    def __init__(self, *shape: int) -> None:
        self._shape = shape

    def forward(self, w: Arrays, inputs: Array, /) -> Events[tuple[Array, Shape]]:
        """Return `inputs` as (b, *shape)."""
        yield from ()
        return inputs.reshape(len(inputs), *self._shape), inputs.shape

    def backward(self, w: Arrays, saved: Shape, grad_output: Array, g: Arrays, /) -> Events[Array]:
        """Return `grad_output` in the shape of `inputs`."""
        yield from ()
        return grad_output.reshape(saved)
