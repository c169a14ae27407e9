"""Long short-term memory (LSTM) with input, forget and output gates.

Source  S. Hochreiter, J. Schmidhuber, "Long short-term memory", Neural Computation 9, 1997; with
        the forget gate of F. Gers, J. Schmidhuber, F. Cummins, Neural Computation 12, 2000
Paper   i, f, o = sigmoid and m = tanh of the columns of a_t + h_{t-1} U        h_0 = c_0 = 0
        c_t = f c_{t-1} + i m        h_t = o tanh c_t
Backward pass
        from the last t; e = dL/dh_t, including the term from t + 1; d = dL/dc_t:
        d += e o (1 - tanh^2 c_t)
        s_t = (d m, d c_{t-1}, e tanh c_t, d i) times the derivatives of sigmoid and tanh
        d <- d f      grad a_t = s_t      grad h_{t-1} += s_t U'      grad U = sum h_{t-1}'s_t

Differs from the paper: a preceding dense layer computes the input projections a_t for all positions
at once; only the recurrence is sequential.

Notation
        a_t, s_t (b, 4 p): the input projections and their gradients; b samples, p hidden units
        h_t, c_t (b, p): the hidden and the cell state
        U (p, 4 p): the recurrent weights
"""

from collections.abc import Iterator
from typing import NamedTuple

import numpy as np

from mpiddl.arrays import Array, namespace
from mpiddl.problems import GRAD_READY, PARAMS_NEEDED
from mpiddl.problems.parts import Arrays, Events, Layer


class _Activations(NamedTuple):
    """Saved activations: i, f, o, m (T, b, 4 p), tanh c (T, b, p); c, h (T + 1, b, p)."""

    gates: Array
    tanh_c: Array
    c: Array
    h: Array


def _split_gates(a: Array) -> tuple[Array, Array, Array, Array]:
    """Return views of the columns of `a` (.., 4 p) that belong to i, f, o and m."""
    p = a.shape[-1] // 4
    return a[..., :p], a[..., p : 2 * p], a[..., 2 * p : 3 * p], a[..., 3 * p :]


class LSTM(Layer):
    """An LSTM from input projections (b, T, 4 width) to hidden states (b, T, width).

    U is initialized from N(0, 1/width).
    """

    names = ("recurrent",)

    def __init__(self, width: int) -> None:
        self.shapes = ((width, 4 * width),)

    def initialize(self, w: Arrays, streams: Iterator[np.random.Generator]) -> None:
        """Initialize U."""
        w[0][...] = next(streams).standard_normal(self.shapes[0]) / np.sqrt(self.shapes[0][0])

    def forward(self, w: Arrays, inputs: Array, /) -> Events[tuple[Array, _Activations]]:
        """Return h_1 .. h_T."""
        yield PARAMS_NEEDED, 0
        xp = namespace(inputs)
        b, length, _ = inputs.shape
        p = self.shapes[0][0]

        gates = xp.swapaxes(inputs, 0, 1).copy()
        tanh_c = xp.empty((length, b, p), dtype=inputs.dtype)
        c, h = (xp.zeros((length + 1, b, p), dtype=inputs.dtype) for _ in range(2))

        for t in range(length):
            step_gates = gates[t]
            sigmoids = gates[t, :, : 3 * p]
            step_gates += h[t] @ w[0]
            sigmoids *= 0.5  # sigmoid(z) = (1 + tanh(z/2))/2, which cannot overflow
            xp.tanh(step_gates, out=step_gates)
            sigmoids += 1.0
            sigmoids *= 0.5

            i, f, o, m = _split_gates(step_gates)
            xp.multiply(f, c[t], out=c[t + 1])
            c[t + 1] += i * m
            xp.tanh(c[t + 1], out=tanh_c[t])
            xp.multiply(o, tanh_c[t], out=h[t + 1])

        return xp.swapaxes(h[1:], 0, 1), _Activations(gates, tanh_c, c, h)

    def backward(
        self, w: Arrays, saved: _Activations, grad_output: Array, g: Arrays, /
    ) -> Events[Array]:
        """Return the input gradient s_1 .. s_T."""
        gates, tanh_c, c, h = saved
        xp = namespace(grad_output)
        i, f, o, m = _split_gates(gates)

        derivatives = gates * (1.0 - gates)
        s = xp.empty_like(gates)
        _split_gates(derivatives)[3][...] = 1.0 - m * m
        dh_dc = o * (1.0 - tanh_c * tanh_c)

        grad_c = xp.zeros_like(c[0])
        grad_next = xp.zeros_like(c[0])
        for t in reversed(range(len(gates))):
            grad_h = grad_output[:, t] + grad_next
            grad_c += grad_h * dh_dc[t]

            grad_i, grad_f, grad_o, grad_m = _split_gates(s[t])
            xp.multiply(grad_c, m[t], out=grad_i)
            xp.multiply(grad_c, c[t], out=grad_f)
            xp.multiply(grad_h, tanh_c[t], out=grad_o)
            xp.multiply(grad_c, i[t], out=grad_m)
            s[t] *= derivatives[t]

            grad_next = s[t] @ w[0].T
            grad_c *= f[t]

        xp.matmul(h[:-1].reshape(-1, h.shape[2]).T, s.reshape(-1, s.shape[2]), out=g[0])
        yield GRAD_READY, 0
        return xp.swapaxes(s, 0, 1)
