"""Multi-head scaled dot-product self-attention, optionally causal.

Source  A. Vaswani et al., "Attention is all you need", NeurIPS 2017.  arXiv:1706.03762
Paper   for each head, k wide:    S = softmax(Q K'/sqrt(k))      Z = S V
        causal: a position attends to itself and earlier positions
Backward pass
        with e = dL/dZ:    V: S'e      Q: B K      K: B'Q
        B = S (D - sum D S)/sqrt(k),  D = e V',  sums over the key positions

Differs from the paper: the input and output projections are separate dense layers, so this layer
has no parameters. The bias of K does not affect the output; its gradient is pure rounding error,
which is a stress test for adaptive optimizers.

Notation
        Q, K, V: `q`, `k`, `v` (b, heads, T, width of a head)
        S: `weights` (b, heads, T, T)
"""

from collections.abc import Sequence
from math import inf, sqrt

from mpiddl.arrays import Array, namespace
from mpiddl.problems.parts import Layer, Steps
from mpiddl.problems.parts.entropy import softmax


class Attention(Layer):
    """Self-attention from concatenated Q, K and V, (b, T, 3 p), to (b, T, p).

    `heads` is the number of heads, each of width p/heads. `causal` sets whether to mask later
    positions.
    """

    def __init__(self, heads: int, causal: bool) -> None:
        self._heads, self._causal = heads, causal

    def _split(self, a: Array, count: int) -> list[Array]:
        """Return `count` views (b, heads, T, p/heads) of `a` (b, T, count p)."""
        by_head = a.reshape(*a.shape[:2], count, self._heads, -1)
        return [namespace(a).swapaxes(by_head[:, :, index], 1, 2) for index in range(count)]

    def forward(self, w: Sequence[Array], a: Array) -> Steps[tuple[Array, tuple[Array, Array]]]:
        """Return Z with the heads concatenated."""
        yield from ()  # a generator without events, since there are no parameters
        xp, (b, length, columns) = namespace(a), a.shape
        q, k, v = self._split(a, 3)
        scores = q @ xp.swapaxes(k, 2, 3)
        scores /= sqrt(q.shape[-1])
        if self._causal:
            scores += xp.triu(xp.full((length, length), -inf, dtype=a.dtype), 1)
        weights, z = softmax(scores), xp.empty((b, length, columns // 3), dtype=a.dtype)
        self._split(z, 1)[0][...] = weights @ v
        return z, (a, weights)

    def backward(
        self, w: Sequence[Array], kept: tuple[Array, Array], e: Array, g: Sequence[Array]
    ) -> Steps[Array]:
        """Return the concatenated gradients of Q, K and V."""
        yield from ()
        (a, weights), xp = kept, namespace(e)
        grad_input = xp.empty_like(a)
        (q, k, v), (grad_q, grad_k, grad_v) = self._split(a, 3), self._split(grad_input, 3)
        e = self._split(e, 1)[0]
        grad_v[...] = xp.swapaxes(weights, 2, 3) @ e
        grad_scores = e @ xp.swapaxes(v, 2, 3)
        grad_scores -= (grad_scores * weights).sum(axis=3, keepdims=True)
        grad_scores *= weights
        grad_scores /= sqrt(q.shape[-1])
        grad_q[...] = grad_scores @ k
        grad_k[...] = xp.swapaxes(grad_scores, 2, 3) @ q
        return grad_input
