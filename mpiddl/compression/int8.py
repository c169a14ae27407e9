"""8-bit quantization: 256 uniform levels between the minimum and maximum of each block.

Source  Jacob et al., "Quantization and training of neural networks for efficient integer-
        arithmetic-only inference", CVPR 2018.  arXiv:1712.05877 (the affine map, and its rounding)
Paper   C(v)_j = low + step round((v_j - low) / step);   step = (high - low) / 255
Notation low, high: the minimum and maximum of a block of `block` entries
Cost    1 byte per entry, and 2 w for every block
Quality contractive, delta = 1 - (k - 2) / (2 255^2), k = min(block, b), attained at (1, -1, 0, ..)
        in one block: 0 lies halfway between two levels, and the extremes are exact
Differs from the paper: there is no zero point, so a zero in a nonzero block can have an error of up
to step / 2. The range is taken from the data rather than learned. A block with a non-finite entry
decodes to NaN. The bound excludes ranges below the smallest normal number.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import pairwise
from typing import Any

import numpy as np

from mpiddl.arrays import Array, block_slices_of, ceil_div, namespace
from mpiddl.arrays.kernels import fused
from mpiddl.compression import BaseCompressor, Contractive, MessageKey, compressors
from mpiddl.compression.base import BlockDecoder
from mpiddl.compression.blocks import DecodesByBlocks
from mpiddl.compression.coding import padded_rows
from mpiddl.compression.wire import WireFormat
from mpiddl.errors import ConfigurationError

MAX_LEVEL = 255
MAX_BLOCK = 2**16
LONG_ROW = 1024  # entries; on shorter rows, NumPy's buffer saves more in calls than it costs


def _quantize(xp: Any, table: Array, low: Array, high: Array) -> None:
    """Replace each entry v by its level, round(255 (v - low) / (high - low))."""
    table -= low
    table /= xp.where(high > low, high - low, 1)
    table *= MAX_LEVEL
    xp.rint(table, out=table)


def _broadcast_without_copies(table: Array) -> None:
    """Make NumPy work on `table` row by row, until the enclosing `np.errstate` ends.

    If its buffer holds several rows, it first fills that with copies of each row's operand.
    """
    if len(table) > 1 and table.shape[1] >= LONG_ROW:
        np.setbufsize(LONG_ROW)


@compressors.register("int8")
@dataclass(frozen=True)
class Int8(DecodesByBlocks, BaseCompressor):
    """Affine quantization to 8 bits, with one range per `block` entries, or fewer at the end."""

    block: int = 2048

    keeps_scale = True
    keeps_zeros = False
    stalls_under_adam = False

    def __post_init__(self) -> None:
        if type(self.block) is not int or not 1 <= self.block <= MAX_BLOCK:
            raise ConfigurationError(
                f"int8 requires an integer block size in 1 .. {MAX_BLOCK}, got {self.block!r}: use "
                "int8:2048"
            )

    def wire_format(self, b: int, dtype: Any) -> WireFormat:
        """Return the wire format: the blocks' minima and maxima (ends), then the levels (steps)."""
        return WireFormat(ends=(dtype, 2 * ceil_div(b, self.block)), steps=("uint8", b))

    def error_bound(self, b: int) -> Contractive:
        """Return delta = 1 - (k - 2) / (2 255^2) of the worst vector."""
        return Contractive(1 - max(min(self.block, b) - 2, 0) / (2 * MAX_LEVEL**2))

    def encode(self, v: Array, payload: Array, key: MessageKey) -> int:
        """Encode the range of each block of `v` (b,) and the nearest level of each entry."""
        xp = namespace(v)
        wire = self.wire_format(v.size, v.dtype)
        fields = wire.views(payload)
        size = min(self.block, max(v.size, 1))

        if xp is not np:
            for table, steps, minima, maxima in self._tables(v, fields):
                low = table.min(axis=1, keepdims=True) * 0.5
                high = table.max(axis=1, keepdims=True) * 0.5
                _write_ranges(xp, low, high, minima, maxima)
                _quantize_into(xp, table, low, high, steps)
            return wire.nbytes

        ranges = fields.ends.reshape(2, -1)
        first_block = 0
        for part in block_slices_of(v, size):
            table = padded_rows(v[part], size) * 0.5  # halved so that differences cannot overflow
            low = table.min(axis=1)
            high = table.max(axis=1)
            span = slice(first_block, first_block + len(table))
            _write_ranges(xp, low, high, ranges[0, span], ranges[1, span])

            with np.errstate(invalid="ignore"):  # the levels of a NaN block are unused
                _broadcast_without_copies(table)
                _quantize(xp, table, low[:, None], high[:, None])
                fields.steps[part] = table.reshape(-1)[: part.stop - part.start]
            first_block = span.stop
        return wire.nbytes

    def _block_decoder(self, payload: Array, like: Array) -> BlockDecoder:
        """Decode each level within the range of its block."""
        xp = namespace(like)
        fields = self.wire_format(like.size, like.dtype).views(payload)

        def decode(part: slice, out: Array) -> None:
            for table, steps, minima, maxima in self._tables(out, fields, part.start):
                with np.errstate():
                    _broadcast_without_copies(table)
                    _dequantize_into(xp, steps, minima, maxima, table)

        return decode

    def _tables(
        self, v: Array, fields: Any, offset: int = 0
    ) -> Iterator[tuple[Array, Array, Array, Array]]:
        """Yield views of `v` with a block per row, and of their levels, minima and maxima.

        `v` starts at entry `offset` of the message. A partial block at either end is a table of
        its own, since padding it would copy all of `v`.
        """
        head = min(-offset % self.block, v.size)
        tail = (v.size - head) % self.block
        for start, stop in pairwise((0, head, v.size - tail, v.size)):
            if start < stop:
                table = v[start:stop].reshape(-1, min(self.block, stop - start))
                steps = fields.steps[offset + start : offset + stop].reshape(table.shape)
                first = (offset + start) // self.block
                ranges = fields.ends.reshape(2, -1, 1)[:, first : first + len(table)]
                yield table, steps, ranges[0], ranges[1]


@fused  # one kernel on a GPU
def _write_ranges(xp: Any, low: Array, high: Array, minima: Array, maxima: Array) -> None:
    finite = xp.isfinite(low) & xp.isfinite(high)
    minima[...] = xp.where(finite, low * 2, np.nan)
    maxima[...] = xp.where(finite, high * 2, np.nan)


@fused
def _quantize_into(xp: Any, table: Array, low: Array, high: Array, steps: Array) -> None:
    halved = table * 0.5
    _quantize(xp, halved, low, high)
    steps[...] = halved


@fused
def _dequantize_into(xp: Any, steps: Array, low: Array, high: Array, table: Array) -> None:
    """Write (1 - w) low + w high for w = level / 255, which is exact at both ends."""
    weight = steps.astype(low.dtype)
    weight /= MAX_LEVEL
    xp.subtract(1, weight, out=table)
    table *= low
    weight *= high
    table += weight
