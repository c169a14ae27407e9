"""Base classes for global sparsifiers, whose entries are selected jointly by all ranks."""

from bisect import bisect_left
from dataclasses import dataclass
from typing import Any, ClassVar

import numpy as np

from mpiddl.arrays import Array, namespace
from mpiddl.compression import Contractive, MessageKey, coding
from mpiddl.compression.direct import CompressorState
from mpiddl.compression.sparse import Sparsifier
from mpiddl.compression.topk import TopK
from mpiddl.compression.wire import WireFormat


@dataclass(frozen=True)
class GlobalSparsifier(Sparsifier):
    """A sparsifier that selects k entries across all ranks; on its own, a rank uses top-k."""

    allreducible: ClassVar[bool] = True
    single_phase: ClassVar[bool] = False

    @property
    def without_collectives(self) -> TopK:
        """Local top-k, used outside a synchronous all-reduce."""
        return TopK(self.ratio)

    def wire_format(self, b: int, dtype: Any) -> WireFormat:
        """Return the wire format of k entries."""
        return self.without_collectives.wire_format(b, dtype)

    def error_bound(self, b: int) -> Contractive:
        """Return the error bound of local top-k."""
        return self.without_collectives.error_bound(b)

    def encode(self, v: Array, payload: Array, key: MessageKey) -> int:
        """Write the k largest entries of `v` (b,)."""
        return self.without_collectives.encode(v, payload, key)

    def decode(self, payload: Array, out: Array, key: MessageKey) -> None:
        """Scatter `payload` into `out` (b,)."""
        self.without_collectives.decode(payload, out, key)


class GlobalSparsifierState(CompressorState):
    """Channel state whose payload, after `average`, holds this rank's k contributed entries."""

    single_phase = False
    bypasses: tuple[str, ...] = ("encode", "decode")

    def __init__(self, compressor: GlobalSparsifier, like: Array, key: MessageKey) -> None:
        super().__init__(compressor, like, key)
        self.k = compressor.count(like.size)

    def scatter(self, indices: Array, values: Array) -> Array:
        """Return a dense vector (b,) with `values` at `indices`."""
        self.received_vector[...] = 0
        self.received_vector[indices] = values
        return self.received_vector

    def record_sent(self, indices: Array, values: Array) -> None:
        """Record `values` at `indices`, both (k,), as this rank's contribution."""
        self.used = self.capacity
        self.payload[...] = pack_sparse(indices, values, self.sent_vector.size)


def pack_sparse(indices: Array, values: Array, b: int, /) -> Array:
    """Return a payload of `values` (k,) followed by their sorted `indices` below `b`."""
    end = values.nbytes
    payload = namespace(values).empty(end + coding.index_nbytes(b, indices.size), "uint8")
    payload[:end] = values.view("uint8")
    coding.write_indices(indices, b, payload[end:])
    return payload


def unpack_sparse(payload: Array, b: int, dtype: Any) -> tuple[Array, Array]:
    """Return the indices and values of a `pack_sparse` payload, inferring k from its size."""
    w: int = np.dtype(dtype).itemsize

    def nbytes(k: int) -> int:
        return k * w + coding.index_nbytes(b, k)

    k = bisect_left(range(b + 1), payload.size, key=nbytes)
    return coding.read_indices(payload[k * w :], b, k), payload[: k * w].view(dtype)
