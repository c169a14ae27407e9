"""Decoding by blocks that fit the cache.

A receiver adds a decoded vector to a mean, and a sender subtracts it from a residual. If each block
is used as soon as it is decoded, the vector is never stored and never passes through main memory.
A device array is a single block (mpiddl/arrays/__init__.py).
"""

from typing import ClassVar

from mpiddl.arrays import Array, block_slices_of, ceil_div, namespace
from mpiddl.compression.base import BlockDecoder, MessageKey


class DecodesByBlocks:
    """A mixin for compressors that can decode any block of a payload by itself."""

    _decodes_by_blocks: ClassVar[bool] = True

    def _block_decoder(self, payload: Array, like: Array) -> BlockDecoder:
        """Return the decoder of `payload`, which encodes a vector like `like` (b,)."""
        raise NotImplementedError

    def decode(self, payload: Array, out: Array, key: MessageKey) -> None:
        """Decode `payload`, uint8 (used,), into `out` (b,)."""
        decode_all(self._block_decoder(payload, out), out)


def decode_all(decode: BlockDecoder, out: Array) -> None:
    """Decode every block into `out` (b,)."""
    for part in block_slices_of(out):
        decode(part, out[part])


def per_entry(values: Array, bucket: int, part: slice) -> Array:
    """Return the value of each entry in `part`, given one of `values` for every `bucket` entries.

    If these entries share a single value, it is returned once, to be broadcast.
    """
    if values.size == 1:
        return values
    first, skipped = divmod(part.start, bucket)
    values = values[first : ceil_div(part.stop, bucket)]
    if values.size == 1 or bucket == 1:
        return values

    size = part.stop - part.start
    repeats = min(bucket, size)  # a bucket may be far longer than the block
    start = skipped - (bucket - repeats)
    return namespace(values).repeat(values, repeats)[start : start + size]
