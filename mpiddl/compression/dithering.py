"""Natural dithering: round each entry stochastically to the norm times a power of two.

Source  Horvath, Ho, Horvath, Sahu, Canini & Richtarik, "Natural compression for distributed deep
        learning", 2019.  arXiv:1905.10988
Paper   C(v)_j = |v| sign(v_j) l, where l is the unbiased stochastic rounding of r = |v_j| / |v| to
        the levels 0, 2^(1-s), .., 1/4, 1/2, 1
Notation
        |v|: `norm`, the 2-norm
        s: `levels`
        r: `ratio`
Cost    one norm of w bytes; 1 sign bit and ceil(log2(s + 1)) level bits per entry, packed
Quality unbiased; with x = sqrt(b) 2^(1-s), omega = x - 1 if s = 1 or x >= 9/4, attained where all
        magnitudes are equal, else at most 1/8 + 2 x^2 / 9 (the paper's is 1/8 + min(x, x^2));
        errors of different senders are independent
Differs from the paper: only the 2-norm is supported. A zero vector decodes to zeros. If the norm is
not finite, no decoded entry is finite.
"""

from dataclasses import dataclass
from math import sqrt
from typing import Any, ClassVar

import numpy as np

from mpiddl.arrays import Array, blocks_with_scratch, l2_norm, namespace
from mpiddl.compression import MessageKey, Unbiased, compressors
from mpiddl.compression.base import BlockDecoder
from mpiddl.compression.blocks import DecodesByBlocks
from mpiddl.compression.coding import look_up, pack, round_to_powers, unpack_block
from mpiddl.compression.draws import generator_for
from mpiddl.compression.levels import LevelQuantizer


@compressors.register("dithering")
@dataclass(frozen=True)
class Dithering(DecodesByBlocks, LevelQuantizer):
    """Quantize to geometrically spaced levels. See `LevelQuantizer` for `levels`."""

    max_levels: ClassVar[int] = 127  # 2^-126 of the norm; a sign and a level fit into 8 bits
    keeps_scale = True
    keeps_zeros = True
    stalls_under_adam = False

    def error_bound(self, b: int) -> Unbiased:
        """Return the worst-case omega, or an upper bound if x < 9/4."""
        x = sqrt(b) * 2.0 ** (1 - self.levels)
        tight = self.levels == 1 or x >= 9 / 4
        return Unbiased(max(x - 1, 0.0) if tight else 1 / 8 + 2 * x * x / 9)

    def encode(self, v: Array, payload: Array, key: MessageKey) -> int:
        """Write the norm of `v` (b,) and the level of every entry."""
        xp = namespace(v)
        wire = self.wire_format(v.size, v.dtype)
        fields = wire.views(payload)
        fields.norm[...] = 0
        if v.size:
            fields.norm[...] = norm = l2_norm(v)
            unit = xp.where(norm > 0, norm, 1).astype(v.dtype)
            codes = xp.empty(v.size, "uint8")
            generator = generator_for(xp, key.sender_rng())
            for part, block, ratio in blocks_with_scratch(v):
                xp.abs(xp.divide(block, unit, out=ratio), out=ratio)
                codes[part] = self._round_to_levels(ratio, generator)
                codes[part] |= xp.signbit(block) * np.uint8(2 ** (self.bits - 1))
            pack(codes, self.bits, fields.packed)
        return wire.nbytes

    def _round_to_levels(self, ratio: Array, generator: Any) -> Array:
        """Round `ratio` (b,) stochastically, overwriting it; return the levels' numbers, 0 .. s."""
        xp = namespace(ratio)
        ratio *= 2.0 ** (self.levels - 1)  # the lowest level is 1
        # Map r < 1 to 1 + r, else to 2 r: the mantissa is the probability of rounding up.
        exponents = round_to_powers(xp.maximum(1 + ratio, 2 * ratio), generator)
        exponents -= np.finfo(ratio.dtype).maxexp - 1  # their bias
        return xp.minimum(exponents, self.levels)

    def _block_decoder(self, payload: Array, like: Array) -> BlockDecoder:
        """Decode the signed levels, times the norm."""
        xp = namespace(like)
        fields = self.wire_format(like.size, like.dtype).views(payload)
        number = xp.minimum(xp.arange(2 ** (self.bits - 1)), self.levels)
        powers_of_two = xp.ldexp((number > 0).astype(like.dtype), number - self.levels)
        magnitudes = powers_of_two * fields.norm
        table = xp.concatenate((magnitudes, -magnitudes))[:, None]

        def decode(part: slice, out: Array) -> None:
            look_up(table, unpack_block(fields.packed, self.bits, like.size, part), out)

        return decode
