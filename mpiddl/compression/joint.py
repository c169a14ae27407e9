"""Base classes for global sparsifiers, whose entries are selected jointly by all ranks.

Notation
        `word`: the compressor
        `rounds`: the generator in which a subclass runs the collectives of one message
"""

from __future__ import annotations

from bisect import bisect_left
from dataclasses import dataclass
from typing import Any, ClassVar

import numpy as np

from mpiddl.arrays import Array, namespace
from mpiddl.compression import Contractive, Key, coding
from mpiddl.compression.direct import DirectLine
from mpiddl.compression.sparse import Sparsifier
from mpiddl.compression.topk import TopK
from mpiddl.compression.wire import Wire

__all__ = ["Joint", "JointLine", "packed", "unpacked"]


@dataclass(frozen=True)
class Joint(Sparsifier):
    """A sparsifier that selects k entries across all ranks; on its own, a rank uses top-k."""

    linear: ClassVar[bool] = True  # averaged with `rounds`, not by gathering payloads
    at_once: ClassVar[bool] = False  # whether averaging takes a single exchange

    @property
    def alone(self) -> TopK:
        """Local top-k, used outside a synchronous all-reduce."""
        return TopK(self.ratio)

    def wire(self, b: int, dtype: Any) -> Wire:
        """Return the wire format of k entries."""
        return self.alone.wire(b, dtype)

    def quality(self, b: int) -> Contractive:
        """Return the error bound of local top-k."""
        return self.alone.quality(b)

    def encode(self, v: Array, payload: Array, key: Key) -> int:
        """Write the k largest entries of `v` (b,)."""
        return self.alone.encode(v, payload, key)

    def decode(self, payload: Array, out: Array, key: Key) -> None:
        """Scatter `payload` into `out` (b,)."""
        self.alone.decode(payload, out, key)


class JointLine(DirectLine):
    """Channel state whose payload, after `rounds`, holds this rank's k contributed entries."""

    at_once = False  # whether C(v) is known before the first collective

    def __init__(self, word: Joint, like: Array, key: Key) -> None:
        super().__init__(word, like, key)
        self.k = word.count(like.size)

    def spread(self, places: Array, values: Array) -> Array:
        """Return a dense vector (b,) with `values` at the indices `places`."""
        self.heard[...] = 0  # heard: the buffer for the decoded result
        self.heard[places] = values
        return self.heard

    def note(self, places: Array, values: Array) -> None:
        """Record `values` at the indices `places`, both (k,), as this rank's contribution."""
        self.used = self.capacity
        # meant: the sent message, decoded
        self.payload[...] = packed(places, values, self.meant.size)


def packed(places: Array, values: Array, b: int) -> Array:
    """Return a payload of `values` (k,) followed by their sorted indices `places` below `b`."""
    end = values.nbytes
    payload = namespace(values).empty(end + coding.nbytes(b, places.size), "uint8")
    payload[:end] = values.view("uint8")
    coding.write(places, b, payload[end:])
    return payload


def unpacked(payload: Array, b: int, dtype: Any) -> tuple[Array, Array]:
    """Return the indices and values of a `packed` payload, inferring k from its size."""
    w: int = np.dtype(dtype).itemsize

    def nbytes(k: int) -> int:
        return k * w + coding.nbytes(b, k)

    k = bisect_left(range(b + 1), payload.size, key=nbytes)
    return coding.read(payload[k * w :], b, k), payload[: k * w].view(dtype)
