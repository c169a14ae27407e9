"""TernGrad: round each entry stochastically to -1, 0 or 1 times the largest magnitude.

Source  Wen et al., "TernGrad: ternary gradients to reduce communication in distributed deep
        learning", NeurIPS 2017.  arXiv:1705.07878
Paper   C(v)_j = s sign(v_j) b_j;   b_j = 1 with probability |v_j| / s, else 0;   s = max |v|, with
        scale=shared the largest of all ranks ("scaler sharing")
Notation s: `scale`, of v or of each `bucket`, whose size is then the b of omega
Cost    w bytes for each scale and ceil(b / 5): five ternary digits fill a byte (3^5 = 243);
        scale=shared gathers all scales first
Quality unbiased, omega = (sqrt(b) - 1) / 2, attained where one magnitude is 1 and all others are
        1 / (1 + sqrt(b)); errors of different senders are independent. With scale=shared the
        vectors of n ranks are quantized like one vector of n b entries
Differs from the paper: gradients are not clipped, which would add bias, and all layers share one
scale; ``each*clip:2.5*terngrad`` is the published method. If the scale is not finite, no decoded
entry is finite. Digits are all-gathered rather than summed on a server, even with a shared scale.
"""

from collections.abc import Generator
from dataclasses import dataclass, field, replace
from math import sqrt
from typing import Any

import numpy as np

from mpiddl.arrays import Array, block_slices_of, ceil_div, max_abs, namespace
from mpiddl.compression import ChannelState, coding, compressors
from mpiddl.compression.base import AllGather, BaseCompressor, BlockDecoder, MessageKey, Unbiased
from mpiddl.compression.blocks import DecodesByBlocks, per_entry
from mpiddl.compression.direct import CompressorState
from mpiddl.compression.draws import generator_for
from mpiddl.compression.sparse import nan_unless_finite
from mpiddl.compression.wire import WireFormat
from mpiddl.errors import ConfigurationError
from mpiddl.system.validation import check_integer


class SharedScaleState(CompressorState):
    """Channel state for scaler sharing; the compressor `quantizer` must accept a given scale."""

    single_phase = False
    bypasses = ("encode",)

    def __init__(self, compressor: Any, like: Array, key: MessageKey, scale: float) -> None:
        super().__init__(compressor, like, key, scale)
        self.quantizer = compressor

    def average(self, v: Array) -> Generator[Any, Any, Array]:
        """All-gather the scales, then the payloads quantized with the largest finite scale.

        A rank with non-finite input keeps its own scale.
        """
        xp = namespace(v)
        key = self._next_key(self.key.sender)

        own_scale = xp.zeros(1, v.dtype)
        if v.size:
            own_scale[...] = max_abs(v)
        gathered = yield AllGather(own_scale.view("uint8"), own_scale.nbytes)
        scales = xp.concatenate(gathered).view(v.dtype)
        scale = xp.maximum(own_scale, xp.where(xp.isfinite(scales), scales, 0).max())

        self.used = self.quantizer.encode_with_scale(v, scale, self.payload, key)
        mean = xp.zeros_like(v)
        for payload in (yield AllGather(self.payload, self.capacity)):
            mean += self._decode(payload, self.received_vector, key)
        mean /= self.key.senders
        return mean


@compressors.register("terngrad")
@dataclass(frozen=True)
class TernGrad(DecodesByBlocks, BaseCompressor):
    """Send ternary digits; `scale` is the sender's "own" largest magnitude, or "shared" by all.

    `bucket` is the number of entries that share a scale; 0 uses a single one.
    """

    scale: str = "own"
    bucket: int = field(default=0, kw_only=True)

    keeps_scale = True
    keeps_zeros = True
    stalls_under_adam = False

    def __post_init__(self) -> None:
        if self.scale not in ("own", "shared"):
            raise ConfigurationError(
                f"terngrad supports the scales own and shared, got {self.scale!r}: use terngrad"
            )
        check_integer(self.bucket, 0, "terngrad requires an integer bucket size", "bucket=256")
        if self.bucket and self.scale == "shared":
            raise ConfigurationError("terngrad can share only a single scale: omit bucket")

    @property
    def allreducible(self) -> bool:  # type: ignore[override]
        """Whether the state runs its own collectives, which it does to share the scale."""
        return self.scale == "shared"

    @property
    def single_phase(self) -> bool:  # type: ignore[override]
        """Whether averaging the messages takes a single exchange."""
        return self.scale == "own"

    @property
    def without_collectives(self) -> TernGrad:
        """The compressor to use outside a synchronous all-reduce."""
        return replace(self, scale="own")

    def open(self, like: Array, key: MessageKey, contractive: bool) -> ChannelState:
        """Return the channel state for vectors like `like` (b,)."""
        size = like.size if self.single_phase else like.size * key.senders
        scale = self.error_bound(size).contraction_scale if contractive else 1.0
        return (CompressorState if self.single_phase else SharedScaleState)(self, like, key, scale)

    def wire_format(self, b: int, dtype: Any) -> WireFormat:
        """Return the wire format: the scales, then the packed digits 1 + sign(v_j) b_j."""
        scales = ceil_div(b, self.bucket) if self._has_buckets(b) else 1
        digit_bytes = ceil_div(b, coding.TRITS_PER_BYTE)
        return WireFormat(scale=(dtype, scales), digits=("uint8", digit_bytes))

    def error_bound(self, b: int) -> Unbiased:
        """Return the worst-case omega, (sqrt(b) - 1) / 2."""
        size = self.bucket if self._has_buckets(b) else b
        return Unbiased(max(sqrt(size) - 1, 0.0) / 2)

    def encode(self, v: Array, payload: Array, key: MessageKey) -> int:
        """Write the largest magnitude of `v` (b,) and the digit of every entry."""
        if self._has_buckets(v.size):
            maxima = _largest_magnitudes(v, self.bucket)
            maxima += nan_unless_finite(maxima)  # buckets share bytes, so all are spoilt
            return self.encode_with_scale(v, maxima, payload, key)
        return self.encode_with_scale(v, max_abs(v) if v.size else 0, payload, key)

    def encode_with_scale(self, v: Array, scale: Any, payload: Array, key: MessageKey) -> int:
        """Encode `v` (b,) with the given `scale`, which must be at least max |v|."""
        wire = self.wire_format(v.size, v.dtype)
        fields = wire.views(payload)
        fields.scale[...] = 0
        if v.size:
            scale = namespace(v).maximum(scale, np.finfo(v.dtype).tiny)
            fields.scale[...] = scale
            bucket = self.bucket if self._has_buckets(v.size) else 1

            digits = namespace(v).empty(v.size, "uint8")
            generator = generator_for(namespace(v), key.sender_rng())
            draws = coding.DITHERS["exact"](generator, v.size, v.dtype, 1)
            coding.round_stochastically(v, scale, draws, digits, bucket=bucket)
            digits -= digits > 2  # the inverse of a scale may be rounded up
            coding.write_trits(digits, fields.digits)
        return wire.nbytes

    def _block_decoder(self, payload: Array, like: Array) -> BlockDecoder:
        """Decode -1, 0 or 1 times the scale."""
        fields = self.wire_format(like.size, like.dtype).views(payload)
        if not self._has_buckets(like.size):
            return coding.trit_decoder(fields.digits, fields.scale, like.dtype)

        one = namespace(like).ones(1, like.dtype)
        decode_digits = coding.trit_decoder(fields.digits, one, like.dtype)

        def decode(part: slice, out: Array) -> None:
            decode_digits(part, out)
            out *= per_entry(fields.scale, self.bucket, part)

        return decode

    def _has_buckets(self, b: int) -> bool:
        return 0 < self.bucket < b


def _largest_magnitudes(v: Array, bucket: int) -> Array:
    """Return the largest magnitude of every `bucket` entries of `v` (b,), b > 0."""
    maxima = [
        coding.padded_rows(abs(v[part]), bucket).max(axis=1) for part in block_slices_of(v, bucket)
    ]
    return maxima[0] if len(maxima) == 1 else namespace(v).concatenate(maxima)
