"""Weight tying: one matrix is both the input embedding and the output projection.

Source  O. Press, L. Wolf, "Using the output embedding to improve language models", EACL 2017.
        arXiv:1608.05859
Paper   a = E[characters]      h = F(a)      z = h E'        E (C, p) is initialized from N(0, 1/p)
Backward pass
        grad h = e E        grad E = e'h, plus grad a summed by character

E is needed first and its gradient is ready last, although the term e'h is computed first. No
schedule can therefore overlap its message with the backward pass.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import numpy as np

from mpiddl.arrays import Array, namespace
from mpiddl.problems import NEED, READY
from mpiddl.problems.parts import Layer, Steps, shifted


class Tied(Layer):
    """Embed the characters, apply F = `between`, and project to logits.

    `characters` is the vocabulary size C. `width` is the embedding size p. `between` maps from
    (b, T, p) to (b, T, p).
    """

    def __init__(self, characters: int, width: int, between: Layer) -> None:
        self.names = ("embedding", *between.names)
        self.shapes = ((characters, width), *between.shapes)
        self._between = between

    def initialize(self, w: Sequence[Array], streams: Iterator[np.random.Generator]) -> None:
        """Initialize E, then F."""
        w[0][...] = next(streams).standard_normal(self.shapes[0]) / np.sqrt(self.shapes[0][1])
        self._between.initialize(w[1:], streams)

    def forward(self, w: Sequence[Array], a: Array) -> Steps[tuple[Array, Any]]:
        """Return z (b, T, C) for character indices `a` (b, T) of any dtype."""
        yield NEED, 0  # w[0] is about to be read: the caller may first wait for its update
        a = a.astype(np.intp)
        h, saved = yield from shifted(self._between(w[1:], w[0][a]), 1)
        return h @ w[0].T, (a, h, saved)

    def backward(self, w: Sequence[Array], kept: Any, e: Array, g: Sequence[Array]) -> Steps[None]:
        """Compute the parameter gradients; character indices have no gradient."""
        (a, h, saved), xp, (count, width) = kept, namespace(e), self.shapes[0]
        xp.matmul(e.reshape(-1, count).T, h.reshape(-1, width), out=g[0])
        grad_input = yield from shifted(
            self._between.backpropagate(w[1:], saved, e @ w[0], g[1:]), 1
        )
        one_hot = xp.arange(count)[:, None] == a.reshape(-1)  # matmul fixes the summation order
        g[0][...] += one_hot.astype(e.dtype) @ grad_input.reshape(-1, width)
        yield READY, 0  # the gradient g[0] is final and may be sent
