"""Variance-based sparsification: delay an entry until its accumulated value exceeds the noise.

Source  Tsuzuku, Imachi & Akiba, "Variance-based gradient compression for efficient distributed deep
        learning", ICLR 2018 workshop.  arXiv:1802.06058, Algorithm 1
Paper   r <- r + g;   s <- s + g^2;   where r_j^2 > alpha s_j send r_j, then r_j <- 0 and s_j <- 0,
        elsewhere s_j <- zeta s_j
Notation
        r: `v` (b,), the input
        g: `v - unsent`, where `unsent` is what the last message left of its input
        s: `square_sums`
        alpha: `times`
        zeta: `SQUARES_DECAY`
Cost    a 4-byte count, the values (w bytes each, or encoded by `inner`) and their indices
Quality contractive, delta >= 1 / b, attained by equal magnitudes in the first message. With
        `inner`, 1 / b^2 times its delta for one value, because selected entries may be small and
        share a scale
Differs from the paper: the compressor sees r rather than per-sample gradients, so g is the change
of r since the last message and the variance is taken over messages. r accumulates only with error
feedback. The largest entry is always sent. The paper quantizes to powers of two;
``ef+variance*natural`` does so with stochastic rounding.
"""

from dataclasses import dataclass
from math import isfinite

import numpy as np

from mpiddl.arrays import Array, namespace
from mpiddl.compression import ChannelState, Contractive, MessageKey, compressors
from mpiddl.compression.direct import CompressorState
from mpiddl.compression.sparse import VariableSparsifier, topk_indices
from mpiddl.errors import ConfigurationError
from mpiddl.registry import is_number

SQUARES_DECAY = 0.999  # per message, for the entries that are not sent


@compressors.register("variance")
@dataclass(frozen=True)
class VarianceSparsifier(VariableSparsifier):
    """Send the entries whose signal-to-noise ratio r_j^2 / s_j exceeds `times`."""

    times: float = 1.5

    keeps_scale = True
    keeps_zeros = True
    stalls_under_adam = False

    def __post_init__(self) -> None:
        if not is_number(self.times) or not (isfinite(self.times) and self.times >= 1):
            raise ConfigurationError(
                f"variance requires a finite threshold of at least 1, got {self.times!r}: use "
                "variance:1.5"
            )

    def error_bound(self, b: int) -> Contractive:
        """Return the worst-case delta over all vectors and histories."""
        delta = super().error_bound(b).delta
        return Contractive(delta / b if self.inner and b else delta)

    def open(self, like: Array, key: MessageKey, contractive: bool) -> ChannelState:
        """Return the state that accumulates squares for vectors like `like` (b,)."""
        return _State(self, like, key)

    def select(self, v: Array, key: MessageKey) -> Array:
        """Return the index of the largest entry of `v` (b,); without history, no other passes."""
        index = topk_indices(v, 1)
        return index[v[index] != 0]


class _State(CompressorState):
    bypasses = ("encode",)

    def __init__(self, compressor: VarianceSparsifier, like: Array, key: MessageKey) -> None:
        super().__init__(compressor, like, key)
        self.sparsifier = compressor
        self.square_sums, self.unsent = (namespace(like).zeros_like(like) for _ in range(2))

    def encode_message(self, v: Array) -> Array:
        xp = namespace(v)
        key = self._next_key(self.key.sender)
        with np.errstate(over="ignore", invalid="ignore"):
            square = (v - self.unsent) ** 2
            self.square_sums += xp.where(xp.isfinite(square), square, 0)
            selected = ~(v * v <= self.sparsifier.times * self.square_sums)
            selected[self.sparsifier.select(v, key)] = True
            indices = xp.flatnonzero(selected)
            self.used = self.sparsifier.encode_counted(v, indices, self.payload, key)
            self.unsent[...] = v - self.decompressed()
        self.square_sums *= SQUARES_DECAY
        self.square_sums[indices] = 0
        return self.payload[: self.used]
