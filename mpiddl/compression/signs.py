"""Unscaled sign: one bit per entry and no magnitude.

Source  Bernstein, Wang, Azizzadenesheli & Anandkumar, "signSGD: compressed optimisation for
        non-convex problems", ICML 2018.  arXiv:1802.04434
Paper   C(v) = sign(v)
Cost    ceil(b / 8) bytes: the signs are packed, eight to a byte
Quality no bound, because the magnitude is dropped; error feedback cannot be used. The optimizer
        `signs` needs no magnitude and turns the mean of the signs into a majority vote
Differs from the paper: one bit cannot represent zero, so zeros are sent as +1 in even messages and
-1 in odd ones, which avoids drift. A non-finite vector is sent as an empty payload.
"""

from dataclasses import dataclass
from math import nan
from typing import Any, NoReturn

from mpiddl.arrays import Array, all_finite, ceil_div, namespace
from mpiddl.compression import BaseCompressor, MessageKey, compressors
from mpiddl.compression.base import BlockDecoder
from mpiddl.compression.blocks import DecodesByBlocks
from mpiddl.compression.coding import sign_decoder
from mpiddl.compression.wire import WireFormat
from mpiddl.errors import ConfigurationError


@compressors.register("signs")
@dataclass(frozen=True)
class UnscaledSign(DecodesByBlocks, BaseCompressor):
    """Send the sign of each entry, decoded as +1 or -1."""

    keeps_scale = False
    keeps_zeros = False
    stalls_under_adam = True

    def wire_format(self, b: int, dtype: Any) -> WireFormat:
        """Return the wire format: the bits (1 is minus)."""
        return WireFormat(bits=("uint8", ceil_div(b, 8)))

    def error_bound(self, b: int) -> NoReturn:
        """Raise ConfigurationError: this compressor has no error bound."""
        raise ConfigurationError(
            "signs sends no magnitude, so its compression error is unbounded: use sign, which "
            "also sends a scale"
        )

    def encode(self, v: Array, payload: Array, key: MessageKey) -> int:
        """Encode the signs of `v` (b,); the payload is empty if `v` is not finite."""
        if not all_finite(v):
            return 0
        zero_is_positive = key.sequence % 2 == 0
        bits = namespace(v).packbits(v < 0 if zero_is_positive else v <= 0)
        payload[: bits.size] = bits
        return int(bits.size)

    def _block_decoder(self, payload: Array, like: Array) -> BlockDecoder:
        """Decode 1 and -1, or NaN from an empty payload."""
        if not payload.size:
            return _decode_nan
        return sign_decoder(payload, namespace(like).asarray([1.0, -1.0], like.dtype))


def _decode_nan(part: slice, out: Array) -> None:
    out[...] = nan
