"""Half precision: float16 entries with one shared power-of-two scale.

Source  Micikevicius et al., "Mixed precision training", ICLR 2018.  arXiv:1710.03740 (scaling by a
        power of two, so that small numbers are not flushed)
Paper   C(v)_j = 2^-e half(2^e v_j), e such that the largest magnitude lies in [2^14, 2^15)
Notation e: `15 - exponent`
Cost    2 bytes per entry and 2 for the exponent
Quality contractive, delta = 1 - 2^-22 - b / 2^78: 11 bits of each entry are kept, but nothing below
        2^-39 of the largest
Differs from the paper: the scale is chosen per vector rather than applied to the loss, so finite
values never overflow and uniformly small vectors do not underflow. Payloads are converted back to
the vector's dtype before summation, so the sum over ranks does not overflow either. Infinities and
NaN are preserved.
"""

import sys
from dataclasses import dataclass
from typing import Any

import numpy as np

from mpiddl.arrays import Array, blocks_with_scratch
from mpiddl.compression import BaseCompressor, Contractive, MessageKey, compressors
from mpiddl.compression.coding import ldexp, max_exponent
from mpiddl.compression.wire import WireFormat


@compressors.register("fp16")
@dataclass(frozen=True)
class Half(BaseCompressor):
    """Send float16 numbers."""

    keeps_scale = True
    keeps_zeros = True
    stalls_under_adam = False

    def wire_format(self, b: int, dtype: Any) -> WireFormat:
        """Return the wire format: b float16 values, then the exponent of the largest magnitude."""
        return WireFormat(values=("float16", b), exponent=("int16", 1))

    def error_bound(self, b: int) -> Contractive:
        """Return delta = 1 - 2^-22 - b / 2^78."""
        return Contractive(1 - 2.0**-22 - b * 2.0**-78)

    def encode(self, v: Array, payload: Array, key: MessageKey) -> int:
        """Write `v` (b,), scaled to the range of float16."""
        wire = self.wire_format(v.size, v.dtype)
        fields = wire.views(payload)
        fields.exponent[...] = power = max_exponent(v) if v.size else 0
        for part, block, scratch in blocks_with_scratch(v):
            ldexp(block, 15 - power, scratch)
            _convert(scratch, fields.values[part])
        return wire.nbytes

    def decode(self, payload: Array, out: Array, key: MessageKey) -> None:
        """Convert the values into `out` (b,) and undo the scaling."""
        fields = self.wire_format(out.size, out.dtype).views(payload)
        for part, block, _ in blocks_with_scratch(out):
            _convert(fields.values[part], block)
            ldexp(block, fields.exponent.astype("int32") - 15, block)


def _convert(source: Array, out: Array) -> None:
    """Copy between float16 and a wider type.

    NumPy converts in software. If the program has imported PyTorch, its vector instructions give
    the same numbers from float32 several times as fast; from float64 it would round twice.
    """
    torch = sys.modules.get("torch")
    if torch and all(_torch_can_convert(one) for one in (source, out)):
        torch.from_numpy(out).copy_(torch.from_numpy(source))
    else:
        out[...] = source


def _torch_can_convert(v: Array) -> bool:
    return type(v) is np.ndarray and v.itemsize <= 4 and v.flags.carray
