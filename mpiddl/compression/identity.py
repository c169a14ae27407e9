"""The identity compressor: no compression.

Cost    b w bytes for b entries of w bytes
Quality exact: unbiased with omega = 0; allreducible
"""

from collections.abc import Generator
from dataclasses import dataclass
from typing import Any, ClassVar

from mpiddl.arrays import Array
from mpiddl.compression import BaseCompressor, ChannelState, MessageKey, Unbiased, compressors
from mpiddl.compression.direct import CompressorState
from mpiddl.compression.wire import WireFormat


@compressors.register("identity")
@dataclass(frozen=True)
class Identity(BaseCompressor):
    """Send every entry."""

    allreducible: ClassVar[bool] = True

    def wire_format(self, b: int, dtype: Any) -> WireFormat:
        """Return the wire format: b values."""
        return WireFormat(values=(dtype, b))

    def error_bound(self, b: int) -> Unbiased:
        """Return omega = 0."""
        return Unbiased(0.0)

    def encode(self, v: Array, payload: Array, key: MessageKey) -> int:
        """Copy `v` (b,) into `payload`."""
        payload[: v.nbytes].view(v.dtype)[...] = v
        return int(v.nbytes)

    def decode(self, payload: Array, out: Array, key: MessageKey) -> None:
        """Copy `payload` into `out` (b,)."""
        out[...] = payload[: out.nbytes].view(out.dtype)

    def open(self, like: Array, key: MessageKey, contractive: bool) -> ChannelState:
        """Return the channel state for vectors like `like` (b,); no scaling is needed."""
        return _State(self, like, key)


class _State(CompressorState):
    """Channel state that skips decoding after an all-reduce."""

    def average(self, v: Array) -> Generator[Array, Array, Array]:
        return (yield self.encode_message(v).view(v.dtype))
