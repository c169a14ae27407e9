"""The GELU activation: the input times the standard normal CDF of the input.

Source  D. Hendrycks, K. Gimpel, "Gaussian error linear units (GELUs)", 2016.  arXiv:1606.08415
Paper   z = a (1 + t)/2        t = tanh(c (a + k a^3))        c = sqrt(2/pi), k = 0.044715
Backward pass
        dz/da = (1 + t)/2 + a (1 - t^2)/2 c (1 + 3 k a^2)

Differs from the paper: the tanh approximation is used as the definition, so the gradient is exact.
"""

from collections.abc import Sequence
from math import pi, sqrt

from mpiddl.arrays import Array, namespace
from mpiddl.problems.parts import Layer, Steps

C, K = sqrt(2 / pi), 0.044715


class Gelu(Layer):
    """GELU of every entry; no parameters."""

    def forward(self, w: Sequence[Array], a: Array) -> Steps[tuple[Array, tuple[Array, Array]]]:
        """Return z."""
        yield from ()  # a generator without events, since there are no parameters
        t = a * a
        t *= C * K
        t += C
        t *= a
        namespace(a).tanh(t, out=t)
        z = t + 1.0
        z *= a
        z *= 0.5
        return z, (a, t)

    def backward(
        self, w: Sequence[Array], kept: tuple[Array, Array], e: Array, g: Sequence[Array]
    ) -> Steps[Array]:
        """Return e dz/da."""
        yield from ()
        a, t = kept
        grad_input, t_squared = a * a, t * t
        grad_input *= 3.0 * C * K
        grad_input += C
        grad_input *= a
        grad_input *= namespace(a).subtract(1.0, t_squared, out=t_squared)
        grad_input += t
        grad_input += 1.0
        grad_input *= e
        grad_input *= 0.5
        return grad_input
