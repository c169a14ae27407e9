"""DIANA: unbiased compression of the difference from a slowly updated reference vector.

Source  Mishchenko, Gorbunov, Takac & Richtarik, "Distributed learning with compressed gradient
        differences", 2019, Algorithm 1.  arXiv:1901.09269
Paper   q = C(v - h);   send q;   both ends decode h + q and update h <- h + a q
Notation
        v: the vector to compress, of b entries
        h: `mine` at the sender, `theirs[source]` at the receivers
        h + q: `spoken`
        a: `share` = 1 / (1 + omega), the step size with the best guaranteed decrease of |v - h|
        omega: the bound on E|C(v) - v|^2 / |v|^2
        `key`: identifies a message and seeds its random numbers
Quality unbiased, E|h + q - v|^2 <= omega |v - h|^2. For constant v the error vanishes: each message
        multiplies E|v - h|^2 by at most 1 - a
Differs from the paper: the references are shared with difference.py, which decodes the contractive
but biased estimate h + a q. For a contractive compressor a = 1 and the two coincide. With a shared
scale (terngrad:shared), a is still the single-rank value, so |v - h|^2 may grow at first.
"""

from __future__ import annotations

from dataclasses import dataclass

from mpiddl.arrays import Array
from mpiddl.compression import ChannelState, Key, memories
from mpiddl.compression.difference import Difference, DifferenceLine
from mpiddl.compression.direct import opened

__all__ = ["Diana"]


@memories.register("diana")
@dataclass(frozen=True)
class Diana(Difference):
    """A difference channel that decodes the unbiased estimate h + C(v - h)."""

    def open(self, like: Array, key: Key, start: Array | None = None) -> DianaLine:
        """Return the state for vectors like `like` (b,), with references at `start` or 0."""
        inner = opened(self.compressor, like, key)  # opened: the state of a direct channel
        # factor: 1 / (1 + omega), which makes an unbiased compressor contractive; else 1
        share = self.compressor.quality(like.size).factor
        return DianaLine(inner, like, start, key.speaker, share)  # speaker: the sender's rank


class DianaLine(DifferenceLine):
    """Channel state whose references move by the fraction `share` of each message."""

    def __init__(
        self, inner: ChannelState, like: Array, start: Array | None, speaker: int, share: float
    ) -> None:
        super().__init__(inner, like, start, speaker)
        self.share = share

    def _take(self, h: Array, change: Array) -> Array:
        """Return the estimate h + `change`, and move the reference `h` by `share` of the change."""
        decoded: Array = h + change
        h += self.share * change
        return decoded
