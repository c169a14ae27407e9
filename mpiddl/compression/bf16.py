"""bfloat16: every entry as the upper half of a float32, rounded to nearest, ties to even.

Source  Kalamkar et al., "A study of BFLOAT16 for deep learning training", 2019.  arXiv:1905.12322
Paper   C(v)_j = bfloat16(v_j): 8 exponent bits like a float32, 8 significant bits
Cost    2 bytes per entry; float64 adds 2 bytes for the shared exponent
Quality contractive, delta = 1 - 2^-16: the relative error of an entry is at most 1 / 257, or nearly
        1 / 256 for the largest float32 values
Differs from the paper: a float64 vector is first scaled by a power of two, sent with it, that
brings its largest magnitude into [1/2, 1) and prevents overflow. float32 has the range of bfloat16
and is not scaled; values that would round to infinity saturate. The bound excludes subnormal
float32 vectors, which are rounded to multiples of 2^-133. NaN and infinities are preserved.
"""

from dataclasses import dataclass
from typing import Any

import numpy as np

from mpiddl.arrays import Array, blocks_with_scratch
from mpiddl.compression import BaseCompressor, Contractive, MessageKey, compressors
from mpiddl.compression.coding import ldexp, max_exponent
from mpiddl.compression.wire import WireFormat

FLOAT32_EXPONENT_BITS = 8
BFLOAT16_MAX = (2 - 2.0**-7) * 2.0**127


@compressors.register("bf16")
@dataclass(frozen=True)
class BFloat16(BaseCompressor):
    """Send bfloat16 numbers."""

    keeps_scale = True
    keeps_zeros = True
    stalls_under_adam = False

    def wire_format(self, b: int, dtype: Any) -> WireFormat:
        """Return the wire format: b bfloat16 values, then a shared exponent for float64."""
        needs_scaling = np.finfo(dtype).nexp > FLOAT32_EXPONENT_BITS
        return WireFormat(values=("uint16", b), exponent=("int16", int(needs_scaling)))

    def error_bound(self, b: int) -> Contractive:
        """Return delta = 1 - 2^-16."""
        return Contractive(1 - 2.0**-16)

    def encode(self, v: Array, payload: Array, key: MessageKey) -> int:
        """Round `v` (b,) to bfloat16, scaling float64 input first."""
        wire = self.wire_format(v.size, v.dtype)
        fields = wire.views(payload)
        needs_scaling = v.size > 0 and fields.exponent.size > 0
        fields.exponent[...] = power = max_exponent(v) if needs_scaling else 0
        for part, block, scratch in blocks_with_scratch(v):
            if needs_scaling:
                ldexp(block, -power, scratch)
            else:
                scratch[...] = block
            fields.values[part] = _round_to_upper_half(scratch.astype("float32", copy=False))
        return wire.nbytes

    def decode(self, payload: Array, out: Array, key: MessageKey) -> None:
        """Convert the values into `out` (b,) and undo the scaling."""
        fields = self.wire_format(out.size, out.dtype).views(payload)
        for part, block, scratch in blocks_with_scratch(out, "uint32"):
            scratch[...] = fields.values[part]
            scratch <<= 16
            block[...] = scratch.view("float32")
            if fields.exponent.size:
                ldexp(block, fields.exponent.astype("int32"), block)


def _round_to_upper_half(v: Array) -> Array:
    """Return the upper halves, uint32 (b,), of `v` (b,), float32, rounded to the nearest."""
    bits = v.view("uint32")
    half = (bits >> 16 & 1) + 0x7FFF  # half a unit in the last place; ties round to even
    half *= abs(v) < BFLOAT16_MAX  # truncate values that would overflow, and NaN
    half += bits
    half >>= 16
    return half
