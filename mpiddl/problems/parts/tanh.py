"""The tanh activation, with derivative 1 - tanh^2.

Unlike ReLU, it keeps f smooth, as the theorems assume, although L is unknown.
"""

from collections.abc import Sequence

from mpiddl.arrays import Array, namespace
from mpiddl.problems.parts import Layer, Steps


class Tanh(Layer):
    """tanh of every entry; no parameters."""

    def forward(self, w: Sequence[Array], a: Array) -> Steps[tuple[Array, Array]]:
        """Return tanh(a), which is all that `backward` needs."""
        yield from ()  # a generator without events, since there are no parameters
        z = namespace(a).tanh(a)
        return z, z

    def backward(
        self, w: Sequence[Array], kept: Array, e: Array, g: Sequence[Array]
    ) -> Steps[Array]:
        """Return e (1 - z^2)."""
        yield from ()
        grad_input = kept * kept
        namespace(grad_input).subtract(1.0, grad_input, out=grad_input)
        grad_input *= e
        return grad_input
