"""Weight tying: one matrix is both the input embedding and the output projection.

Source  O. Press, L. Wolf, "Using the output embedding to improve language models", EACL 2017.
        arXiv:1608.05859
Paper   a = E[characters]      h = inner(a)      z = h E'    E (C, p) is initialized from N(0, 1/p)
Backward pass
        grad h = grad z E        grad E = (grad z)'h, plus grad a summed by character

E is needed first and its gradient is ready last, although its first term is computed early. No
schedule can therefore overlap its message with the backward pass.
"""

from collections.abc import Iterator
from typing import Any

import numpy as np

from mpiddl.arrays import Array, namespace
from mpiddl.problems import GRAD_READY, PARAMS_NEEDED
from mpiddl.problems.parts import Arrays, Events, Layer, shift_indices


class TiedEmbedding(Layer):
    """Embed the characters, apply `inner`: (b, T, width) -> (b, T, width), project to logits."""

    def __init__(self, vocab_size: int, width: int, inner: Layer) -> None:
        self.names = ("embedding", *inner.names)
        self.shapes = ((vocab_size, width), *inner.shapes)
        self._inner = inner

    def initialize(self, w: Arrays, streams: Iterator[np.random.Generator]) -> None:
        """Initialize E, then `inner`."""
        w[0][...] = next(streams).standard_normal(self.shapes[0]) / np.sqrt(self.shapes[0][1])
        self._inner.initialize(w[1:], streams)

    def forward(self, w: Arrays, inputs: Array, /) -> Events[tuple[Array, Any]]:
        """Return z (b, T, C) for character indices `inputs` (b, T) of any dtype."""
        yield PARAMS_NEEDED, 0
        tokens = inputs.astype(np.intp)
        h, inner_saved = yield from shift_indices(self._inner(w[1:], w[0][tokens]), 1)
        return h @ w[0].T, (tokens, h, inner_saved)

    def backward(self, w: Arrays, saved: Any, grad_output: Array, g: Arrays, /) -> Events[None]:
        """Compute the parameter gradients; character indices have no gradient."""
        tokens, h, inner_saved = saved
        xp = namespace(grad_output)
        vocab_size, width = self.shapes[0]
        xp.matmul(grad_output.reshape(-1, vocab_size).T, h.reshape(-1, width), out=g[0])
        steps = self._inner.backpropagate(w[1:], inner_saved, grad_output @ w[0], g[1:])
        grad_input = yield from shift_indices(steps, 1)
        one_hot = xp.arange(vocab_size)[:, None] == tokens.reshape(-1)  # matmul: fixed sum order
        g[0][...] += one_hot.astype(grad_output.dtype) @ grad_input.reshape(-1, width)
        yield GRAD_READY, 0
