"""The one way into a compressor's `encode` and `decode`.

Whatever holds a compressor, such as a channel's state or another compressor, takes its *codec*
once. A built-in compressor is its own codec. A user's is wrapped, so that it gets copies of what it
reads, and so that a subclass inherits none of the shortcuts that would pass over its methods.
"""

from dataclasses import dataclass
from typing import ClassVar, Protocol

from mpiddl.arrays import Array, is_builtin
from mpiddl.compression import Compressor, MessageKey


class Codec(Protocol):
    """The two methods of a `Compressor` that touch arrays."""

    def encode(self, v: Array, payload: Array, key: MessageKey) -> int:
        """Encode `v` (b,), which stays unchanged, into `payload`; return the bytes used."""

    def decode(self, payload: Array, out: Array, key: MessageKey) -> None:
        """Decode `payload`, which stays unchanged, into `out` (b,)."""


@dataclass(frozen=True)
class UsersCodec:
    """Calls a user's `compressor`, and shows nothing else of it."""

    compressor: Compressor

    _decodes_by_index: ClassVar[bool] = False
    _decodes_by_blocks: ClassVar[bool] = False

    def encode(self, v: Array, payload: Array, key: MessageKey) -> int:
        """Encode a copy of `v` (b,) into `payload`; return the bytes used."""
        return self.compressor.encode(v.copy(), payload, key)

    def decode(self, payload: Array, out: Array, key: MessageKey) -> None:
        """Decode a copy of `payload` into `out` (b,)."""
        self.compressor.decode(payload.copy(), out, key)


def codec_of(compressor: Compressor) -> Codec:
    """Return what encodes and decodes for `compressor`."""
    return compressor if is_builtin(compressor) else UsersCodec(compressor)
