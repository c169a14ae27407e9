"""The tanh activation, with derivative 1 - tanh^2.

Unlike ReLU, it keeps f smooth, as the theorems assume, although L is unknown.
"""

from mpiddl.arrays import Array, namespace
from mpiddl.problems.parts import Arrays, Events, Layer


class Tanh(Layer):
    """tanh of every entry; no parameters."""

    def forward(self, w: Arrays, inputs: Array, /) -> Events[tuple[Array, Array]]:
        """Return tanh(a), which is all that `backward` needs."""
        yield from ()  # a generator without events, since there are no parameters
        z = namespace(inputs).tanh(inputs)
        return z, z

    def backward(self, w: Arrays, saved: Array, grad_output: Array, g: Arrays, /) -> Events[Array]:
        """Return `grad_output` times 1 - z^2."""
        yield from ()
        grad_input = saved * saved
        namespace(grad_input).subtract(1.0, grad_input, out=grad_input)
        grad_input *= grad_output
        return grad_input
