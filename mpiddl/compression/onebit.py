"""1-bit SGD: send the sign of each entry and the mean of the entries of each sign.

Source  Seide, Fu, Droppo, Li & Yu, "1-bit stochastic gradient descent and its application to
        data-parallel distributed training of speech DNNs", Interspeech 2014
Paper   C(v)_j = mean of all v_i >= 0 if v_j >= 0, else mean of all v_i < 0
Cost    2 w bytes and ceil(b / 8): the bits are packed, eight to a byte
Quality contractive, delta = 1 / b, attained by a single positive entry;
        |C(v)|^2 = P^2 / p + Q^2 / q, where P and Q are the sums of the p non-negative and the q
        negative entries
Differs from the paper: means are taken per vector or bucket, not per column of a weight matrix. Use
the `ef+` channel for the paper's error feedback. Both signed zeros and NaN count as non-negative.
If an entry is not finite, both means are NaN.
"""

from dataclasses import dataclass
from typing import Any

import numpy as np

from mpiddl.arrays import Array, blocks_with_scratch, ceil_div, namespace
from mpiddl.compression import BaseCompressor, Contractive, MessageKey, compressors
from mpiddl.compression.base import BlockDecoder
from mpiddl.compression.blocks import DecodesByBlocks
from mpiddl.compression.coding import sign_decoder, write_signs
from mpiddl.compression.wire import WireFormat


@compressors.register("onebit")
@dataclass(frozen=True)
class OneBit(DecodesByBlocks, BaseCompressor):
    """Quantize each entry to the mean of the entries with the same sign."""

    keeps_scale = True
    keeps_zeros = False
    stalls_under_adam = True

    def wire_format(self, b: int, dtype: Any) -> WireFormat:
        """Return the wire format: the means of the entries >= 0 and < 0, then the signs."""
        return WireFormat(means=(dtype, 2), bits=("uint8", ceil_div(b, 8)))

    def error_bound(self, b: int) -> Contractive:
        """Return the worst-case delta, 1 / b."""
        return Contractive(1 / b if b else 1.0)

    def encode(self, v: Array, payload: Array, key: MessageKey) -> int:
        """Encode the signs of `v` (b,) and the two means into `payload`."""
        xp = namespace(v)
        wire = self.wire_format(v.size, v.dtype)
        fields = wire.views(payload)

        positive_sum = 0
        negative_sum = 0
        negatives = 0
        for part, block, scratch in blocks_with_scratch(v):
            positive, negative = _sums_by_sign(block, v.size, scratch)
            positive_sum = positive_sum + positive
            negative_sum = negative_sum + negative
            minus = block < 0
            negatives = negatives + xp.count_nonzero(minus)
            write_signs(minus, part, fields.bits)

        sides = (positive_sum, v.size - negatives), (negative_sum, negatives)
        for side, (total, entries) in enumerate(sides):
            fields.means[side : side + 1] = total * (v.size / xp.maximum(entries, 1))
        return wire.nbytes

    def _block_decoder(self, payload: Array, like: Array) -> BlockDecoder:
        """Decode each entry as the mean for its sign."""
        fields = self.wire_format(like.size, like.dtype).views(payload)
        return sign_decoder(fields.bits, fields.means)


def _sums_by_sign(block: Array, b: int, scratch: Array) -> tuple[Array, Array]:
    """Return the sums of the positive and of the negative entries, over `b` to keep them finite."""
    with np.errstate(invalid="ignore"):  # there may be infinities
        half = namespace(block).divide(block, 2 * b, out=scratch)
        magnitude = abs(half)
        return (magnitude + half).sum(), (half - magnitude).sum()
