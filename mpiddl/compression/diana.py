"""DIANA: unbiased compression of the difference from a slowly updated reference vector.

Source  Mishchenko, Gorbunov, Takac & Richtarik, "Distributed learning with compressed gradient
        differences", 2019, Algorithm 1.  arXiv:1901.09269
Paper   q = C(v - h);   send q;   both ends decode h + q and update h <- h + a q
Notation
        h: `own_reference` at the sender, `references[source]` at the receivers
        h + q: `estimate`
        a: `step_size` = 1 / (1 + omega), the step size with the best guaranteed decrease of |v - h|
Quality unbiased, E|h + q - v|^2 <= omega |v - h|^2. For constant v the error vanishes: each message
        multiplies E|v - h|^2 by at most 1 - a
Differs from the paper: the references are shared with difference.py, which decodes the contractive
but biased estimate h + a q. For a contractive compressor a = 1 and the two coincide. With a shared
scale (terngrad:shared), a is still the single-rank value, so |v - h|^2 may grow at first.
"""

from dataclasses import dataclass, field

from mpiddl.arrays import Array
from mpiddl.compression import ChannelState, MessageKey, channel_types
from mpiddl.compression.difference import Difference, DifferenceState
from mpiddl.compression.direct import open_compressor


@channel_types.register("diana")
@dataclass(frozen=True)
class Diana(Difference):
    """A difference channel that decodes the unbiased estimate h + C(v - h)."""

    scaled: bool = field(default=True, init=False)  # not an option: h always moves by a q

    keeps_scale = True

    def open(self, like: Array, key: MessageKey, start: Array | None = None) -> DianaState:
        """Return the state for vectors like `like` (b,), with references at `start` or 0."""
        inner = open_compressor(self.compressor, like, key)
        compressor = self.compressor.for_shapes(key.shapes) if key.shapes else self.compressor
        step_size = compressor.error_bound(like.size).contraction_scale
        return DianaState(inner, like, start, key.sender, step_size)


class DianaState(DifferenceState):
    """Channel state whose references move by the fraction `step_size` of each message."""

    def __init__(
        self, inner: ChannelState, like: Array, start: Array | None, sender: int, step_size: float
    ) -> None:
        super().__init__(inner, like, start, sender)
        self.step_size = step_size

    def _apply_change(self, h: Array, change: Array) -> Array:
        decoded: Array = h + change
        h += self.step_size * change
        return decoded
