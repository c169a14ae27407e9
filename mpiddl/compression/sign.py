"""Scaled sign: one bit per entry and a shared scale.

Source  Karimireddy, Rebjock, Stich & Jaggi, "Error feedback fixes SignSGD and other gradient
        compression schemes", ICML 2019.  arXiv:1901.09847
Paper   C(v) = (|v|_1 / b) sign(v)
Notation |v|_1 / b: `scale`
Cost    ceil(b / 8) + w bytes: the signs are packed, eight to a byte
Quality contractive, delta = |v|_1^2 / (b |v|^2), at least 1 / b
Differs from the paper: sign(0) is +1 and sign(-0) is -1, because one bit cannot represent zero. A
zero vector has scale 0 and decodes to zeros.
"""

from dataclasses import dataclass
from typing import Any, ClassVar

from mpiddl.arrays import Array, blocks_with_scratch, ceil_div, namespace
from mpiddl.compression import BaseCompressor, Contractive, MessageKey, compressors
from mpiddl.compression.base import BlockDecoder
from mpiddl.compression.blocks import DecodesByBlocks
from mpiddl.compression.coding import sign_decoder, write_signs
from mpiddl.compression.wire import WireFormat


@compressors.register("sign")
@dataclass(frozen=True)
class ScaledSign(DecodesByBlocks, BaseCompressor):
    """Send the sign of every entry and the mean magnitude."""

    sends_mean_magnitude: ClassVar[bool] = True
    keeps_scale = True
    keeps_zeros = False
    stalls_under_adam = True

    def wire_format(self, b: int, dtype: Any) -> WireFormat:
        """Return the wire format: one scale, then the bits (1 is minus)."""
        return WireFormat(scale=(dtype, 1), bits=("uint8", ceil_div(b, 8)))

    def error_bound(self, b: int) -> Contractive:
        """Return the worst-case delta, 1 / b."""
        return Contractive(1 / b if b else 1.0)

    def delta_after_topk(self, b: int, k: int) -> float:
        """Return the delta of top-k then sign: attained by equal magnitudes, or by one entry."""
        return min(k / b, 1 / k)

    def encode(self, v: Array, payload: Array, key: MessageKey) -> int:
        """Write the signs of `v` (b,) and its mean magnitude into `payload`."""
        xp = namespace(v)
        wire = self.wire_format(v.size, v.dtype)
        fields = wire.views(payload)
        total = 0
        for part, block, scratch in blocks_with_scratch(v):
            total = total + xp.abs(block, out=scratch).sum()
            write_signs(xp.signbit(block), part, fields.bits)
        fields.scale[...] = total / max(v.size, 1)
        return wire.nbytes

    def _block_decoder(self, payload: Array, like: Array) -> BlockDecoder:
        """Decode plus or minus the scale."""
        fields = self.wire_format(like.size, like.dtype).views(payload)
        return sign_decoder(fields.bits, namespace(like).concatenate((fields.scale, -fields.scale)))
