"""QSGD: stochastic quantization to uniform levels between zero and the norm.

Source  Alistarh, Grubic, Li, Tomioka & Vojnovic, "QSGD: communication-efficient SGD via gradient
        quantization and encoding", NeurIPS 2017.  arXiv:1610.02132
Paper   C(v)_j = |v| sign(v_j) l_j / s;   l_j = floor(r) + 1 with probability r - floor(r), else
        floor(r), where r = s |v_j| / |v|
Notation
        |v|: `norm`, the 2-norm, of v or of each `bucket`
        s: `levels`
Cost    w bytes for every norm; 1 sign bit and ceil(log2(s + 1)) level bits per entry, packed
Quality unbiased; omega = sqrt(b) - 1 for s = 1 (attained where all magnitudes are equal), else at
        most min(b / (4 s^2), sqrt(b) / s), where b is the bucket size; errors of different
        senders are independent
Differs from the paper: levels have a fixed width (see elias.py for variable-length codes). Norms
are at least s times the smallest normal number, and zeros decode to zeros. If a norm is not finite,
none of its entries decodes to a finite value. The recycled dither keeps each entry's rounding
probability but correlates some entries.
"""

from dataclasses import dataclass
from math import sqrt
from typing import Any, ClassVar

import numpy as np

from mpiddl.arrays import Array, ceil_div, l2_norms, namespace
from mpiddl.arrays.kernels import fused
from mpiddl.compression import MessageKey, Unbiased, compressors
from mpiddl.compression.base import BlockDecoder
from mpiddl.compression.blocks import DecodesByBlocks, per_entry
from mpiddl.compression.coding import (
    DITHERS,
    pack,
    round_stochastically,
    unpack_block,
    unpacked_buffer,
)
from mpiddl.compression.draws import generator_for
from mpiddl.compression.levels import LevelQuantizer
from mpiddl.compression.wire import WireFormat
from mpiddl.errors import ConfigurationError


@compressors.register("qsgd")
@dataclass(frozen=True)
class QSGD(DecodesByBlocks, LevelQuantizer):
    """Quantize to uniformly spaced levels.

    `bucket` is the number of entries that share a norm; the last bucket may be shorter. 0 uses a
    single norm. The `dither` "exact" draws a new random number for each entry. "recycled" reads a
    table from random offsets, in a third of the time.
    """

    bucket: int = 0
    dither: str = "exact"

    max_levels: ClassVar[int] = 2**15 - 1  # a sign and a level fit into 16 bits
    keeps_scale = True
    keeps_zeros = True
    stalls_under_adam = False

    def __post_init__(self) -> None:
        super().__post_init__()
        if type(self.bucket) is not int or self.bucket < 0:
            raise ConfigurationError(
                f"{self.name} requires a non-negative integer bucket size, got {self.bucket!r}: "
                f"use {self.name}:{self.levels},bucket=512"
            )
        if self.dither not in DITHERS:
            raise ConfigurationError(
                f"{self.name} supports the dithers {' and '.join(DITHERS)}, got {self.dither!r}: "
                f"use {self.name}:{self.levels},dither=recycled"
            )

    def size(self, b: int) -> int:
        """Return the effective bucket size for `b` entries, at least 1."""
        return min(self.bucket or b, b) or 1

    def wire_format(self, b: int, dtype: Any) -> WireFormat:
        """Return the wire format: all norms, then the packed bits."""
        norms = max(ceil_div(b, self.size(b)), 1)
        return WireFormat(norm=(dtype, norms), packed=("uint8", ceil_div(b * self.bits, 8)))

    def error_bound(self, b: int) -> Unbiased:
        """Return the worst-case omega of a bucket: exact for one level, else an upper bound."""
        b = self.size(b)
        s = self.levels
        return Unbiased(sqrt(b) - 1 if s == 1 else min(b / (4 * s * s), sqrt(b) / s))

    def encode(self, v: Array, payload: Array, key: MessageKey) -> int:
        """Write the norms of `v` (b,) and the level of every entry."""
        wire = self.wire_format(v.size, v.dtype)
        fields = wire.views(payload)
        if not v.size:
            fields.norm[...] = 0
        else:
            min_norm = self.levels * np.finfo(v.dtype).tiny
            namespace(v).maximum(l2_norms(v, self.size(v.size)), min_norm, out=fields.norm)

            generator = generator_for(namespace(v), key.sender_rng())
            draws = DITHERS[self.dither](generator, v.size, v.dtype, self.levels)
            numbers = unpacked_buffer(fields.packed, self.bits, v.size)
            units = fields.norm / self.levels
            round_stochastically(v, units, draws, numbers, bucket=self.size(v.size))
            pack(numbers, self.bits, fields.packed)
        return wire.nbytes

    def _block_decoder(self, payload: Array, like: Array) -> BlockDecoder:
        """Decode the signed levels, times norm / s."""
        fields = self.wire_format(like.size, like.dtype).views(payload)
        units = fields.norm / self.levels
        bucket = self.size(like.size)

        def decode(part: slice, out: Array) -> None:
            numbers = unpack_block(fields.packed, self.bits, like.size, part)
            _dequantize(namespace(out), out, numbers, self.levels, per_entry(units, bucket, part))

        return decode


@fused  # one kernel on a GPU
def _dequantize(xp: Any, out: Array, numbers: Array, levels: int, unit: Array) -> None:
    out[...] = numbers
    out -= levels
    out *= unit
