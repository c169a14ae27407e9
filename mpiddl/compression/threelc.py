"""3LC: ternary quantization, five digits per byte, with run-length coding of zeros.

Source  Lim, Andersen & Kaminsky, "3LC: lightweight and effective traffic compression for
        distributed machine learning", MLSys 2019.  arXiv:1802.07389
Paper   C(v) = m round(v / m);   m = s max |v|;   1 <= s < 2: a larger s gives more zeros
Notation
        s: `sparsity`
        m: `scale`
Cost    w bytes for m, plus at most ceil(b / 5): a run of 2 to 14 all-zero groups is coded as one of
        the 13 byte values that five ternary digits do not use
Quality contractive, delta = s (2 - s) / (1 + (b - 1) s^2 / 4), attained where all entries but one
        are m / 2
Differs from the paper: there is one m per message or shard, not per tensor. Use the ``ef+`` channel
for its error accumulation. A sent entry overshoots by up to m / 2, and with a large s long messages
learn slowly.
"""

from dataclasses import dataclass
from typing import Any, ClassVar

import numpy as np

from mpiddl.arrays import Array, ceil_div, max_abs, namespace
from mpiddl.compression import BaseCompressor, Contractive, MessageKey, compressors
from mpiddl.compression.coding import TRITS_PER_BYTE, read_trits, write_trits
from mpiddl.compression.wire import WireFormat
from mpiddl.system.validation import check_interval

ZERO_GROUP = 121  # the byte of five zeros
MAX_RUN = 14  # longest run that one byte encodes
RUN_CODE_BASE = 255 - MAX_RUN  # a run of length n is coded as RUN_CODE_BASE + n


@compressors.register("threelc")
@dataclass(frozen=True)
class ThreeLC(BaseCompressor):
    """Deterministic ternary quantization with run-length coding."""

    sparsity: float = 1.0

    fixed_size: ClassVar[bool] = False
    keeps_scale = True
    keeps_zeros = True
    stalls_under_adam = False

    def __post_init__(self) -> None:
        example = "threelc:1.75 for high sparsity"
        check_interval(self.sparsity, "[1, 2)", "threelc requires a sparsity multiplier", example)

    def wire_format(self, b: int, dtype: Any) -> WireFormat:
        """Return the wire format: the scale, then the digits."""
        return WireFormat(scale=(dtype, 1), digits=("uint8", ceil_div(b, TRITS_PER_BYTE)))

    def error_bound(self, b: int) -> Contractive:
        """Return the worst-case delta."""
        s = self.sparsity
        return Contractive(s * (2 - s) / (1 + (b - 1) * s * s / 4) if b else 1.0)

    def encode(self, v: Array, payload: Array, key: MessageKey) -> int:
        """Encode the scale of `v` (b,) and its run-length coded digits."""
        xp = namespace(v)
        fields = self.wire_format(v.size, v.dtype).views(payload)
        if not v.size:
            fields.scale[...] = 0
            return int(fields.scale.nbytes)

        limit = np.finfo(v.dtype).max / self.sparsity
        fields.scale[...] = xp.minimum(max_abs(v), limit) * self.sparsity
        half = fields.scale / 2
        digits = xp.empty_like(fields.digits)
        write_trits(1 + (v > half).astype("uint8") - (v < -half), digits)

        code = _run_length_encode(digits)
        fields.digits[: code.size] = code
        return int(fields.scale.nbytes + code.size)

    def decode(self, payload: Array, out: Array, key: MessageKey) -> None:
        """Decode `payload` into `out` (b,) as -1, 0 or 1 times the scale."""
        count = ceil_div(out.size, TRITS_PER_BYTE)
        scale = payload[: out.itemsize].view(out.dtype)
        read_trits(_run_length_decode(payload[out.itemsize :], count), scale, out)


def _run_length_encode(digits: Array) -> Array:
    """Replace each run of up to 14 ZERO_GROUP bytes in `digits` by one byte."""
    xp = namespace(digits)
    nonzero = digits != ZERO_GROUP
    last = xp.concatenate((xp.full(1, -1), xp.flatnonzero(nonzero)))[xp.cumsum(nonzero)]
    offset = xp.arange(digits.size) - last - 1  # position within the current run
    code_starts = xp.flatnonzero(nonzero | (offset % MAX_RUN == 0))
    length = xp.diff(xp.concatenate((code_starts, xp.full(1, digits.size))))
    return xp.where(length > 1, RUN_CODE_BASE + length, digits[code_starts]).astype("uint8")


def _run_length_decode(code: Array, count: int) -> Array:
    """Expand the run-length `code` to `count` bytes."""
    xp = namespace(code)
    run = code > RUN_CODE_BASE + 1
    length = xp.where(run, code.astype("int64") - RUN_CODE_BASE, 1)
    digits = xp.full(count, ZERO_GROUP, "uint8")
    digits[xp.cumsum(length) - length] = xp.where(run, ZERO_GROUP, code)
    return digits
