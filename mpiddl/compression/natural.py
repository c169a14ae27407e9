"""Natural compression: round each entry stochastically to a power of two.

Source  Horvath, Ho, Horvath, Sahu, Canini & Richtarik, "Natural compression for distributed deep
        learning", 2019.  arXiv:1905.10988
Paper   C(v)_j = sign(v_j) 2^e or sign(v_j) 2^(e+1), where 2^e <= |v_j| < 2^(e+1), the latter with
        probability |v_j| / 2^e - 1
Cost    9 bits an entry of float32 (sign, 8 of exponent), 12 of float64 (sign, 11), packed
Quality unbiased, omega = 1 / 8, attained where all magnitudes are 4/3 of powers of two; errors of
        different senders are independent
Differs from the paper: in the top binade, where 2^(e+1) overflows, entries round to 2^e or the
largest finite number, which stays unbiased and has less variance. Subnormal entries (below 2^-126
or 2^-1022) round without bias to 0 or the smallest normal number, but the bound omega excludes
them. Infinities and NaN use the code of minus zero and decode to NaN.
"""

from dataclasses import dataclass
from typing import Any

import numpy as np

from mpiddl.arrays import Array, block_slices_of, ceil_div, namespace
from mpiddl.arrays.kernels import fused
from mpiddl.compression import BaseCompressor, MessageKey, Unbiased, compressors
from mpiddl.compression.base import BlockDecoder
from mpiddl.compression.blocks import DecodesByBlocks
from mpiddl.compression.coding import pack, round_to_powers, unpack_block
from mpiddl.compression.draws import generator_for
from mpiddl.compression.wire import WireFormat


@compressors.register("natural")
@dataclass(frozen=True)
class NaturalCompression(DecodesByBlocks, BaseCompressor):
    """Send signs and exponents."""

    keeps_scale = True
    keeps_zeros = True
    stalls_under_adam = False

    def wire_format(self, b: int, dtype: Any) -> WireFormat:
        """Return the wire format: the packed sign and exponent of each entry."""
        return WireFormat(packed=("uint8", ceil_div(b * (1 + np.finfo(dtype).nexp), 8)))

    def error_bound(self, b: int) -> Unbiased:
        """Return omega = 1 / 8."""
        return Unbiased(0.125 if b else 0.0)

    def encode(self, v: Array, payload: Array, key: MessageKey) -> int:
        """Write the code of every entry of `v` (b,): its sign and exponent bits."""
        xp = namespace(v)
        wire = self.wire_format(v.size, v.dtype)
        nan_code = 2 ** np.finfo(v.dtype).nexp
        codes = xp.empty(v.size, "uint16")
        generator = generator_for(xp, key.sender_rng())
        for part in block_slices_of(v):
            block = xp.ascontiguousarray(v[part])
            code = round_to_powers(block, generator).astype("uint16")  # stochastic rounding
            _mark_nan(xp, code, block, nan_code)
            codes[part] = code
        pack(codes, 1 + np.finfo(v.dtype).nexp, wire.views(payload).packed)
        return wire.nbytes

    def _block_decoder(self, payload: Array, like: Array) -> BlockDecoder:
        """Decode plus or minus powers of two."""
        xp = namespace(like)
        finfo = np.finfo(like.dtype)
        packed = self.wire_format(like.size, like.dtype).views(payload).packed

        def decode(part: slice, out: Array) -> None:
            codes = unpack_block(packed, 1 + finfo.nexp, like.size, part)
            bits = codes.astype(f"uint{finfo.bits}")
            bits <<= finfo.nmant
            xp.clip(bits.view(out.dtype), finfo.min, finfo.max, out=out)
            xp.copyto(out, np.nan, where=codes == 2**finfo.nexp)

        return decode


@fused  # one kernel on a GPU
def _mark_nan(xp: Any, code: Array, v: Array, nan_code: int) -> None:
    xp.copyto(code, 0, where=code == nan_code)  # a tiny negative entry rounded to -0
    xp.copyto(code, nan_code, where=xp.logical_not(xp.isfinite(v)))
