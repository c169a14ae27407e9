"""Clear what earlier updates have left in the core: residuals, and the outer optimizer's moments.

They would otherwise move weights that the script has written since.
"""

from collections.abc import Iterable, Iterator
from typing import Any

from mpiddl.architecture.allreduce import AllReduceExchange
from mpiddl.architecture.grouped import compressing_averager
from mpiddl.arrays import Array, namespace
from mpiddl.checkpoint.state import Encoder
from mpiddl.core import Core
from mpiddl.replica import BucketState


class _StateArrays(Encoder):
    """The arrays of real numbers in the state of `owner`, each with its path of attributes."""

    def __init__(self, owner: object) -> None:
        super().__init__()
        self.found: list[tuple[str, Array]] = []
        self.encode(owner, "")

    def _encode_mutable(self, value: object, path: str, objects: bool) -> tuple[str, object]:
        if hasattr(value, "moment_arrays"):  # its state dict has copies of them
            return "list", self.encode(value.moment_arrays(), path)
        return super()._encode_mutable(value, path, objects)

    def _store(self, array: Array, path: str) -> int:
        if array.dtype.kind == "f" and array.ndim == 1:
            self.found.append((path, array))
        return 0


def _allreduce_of(bucket: BucketState) -> AllReduceExchange:
    exchange = bucket.unwrapped_exchange
    assert isinstance(exchange, AllReduceExchange)
    return exchange


def add_to_sender(bucket: BucketState, vector: Array) -> None:
    """Add `vector` (b,) to the residual of this worker's own messages in an all-reduce."""
    averager: Any = compressing_averager(_allreduce_of(bucket).averager)
    if averager is None:  # the group's leader holds the residual
        return
    if averager.sharded is None:
        averager.state.residual += vector
        return
    for owner, (start, stop) in averager.sharded.bounds.items():
        averager.sharded.up[owner].residual += vector[start:stop]


def of_layer(core: Core, layer: int, with_moments: bool) -> Iterator[tuple[slice, Array]]:
    """Yield views of an all-reduce's residuals, and maybe moments, with their parts of `layer`."""
    span = core.layout.span(layer)
    for bucket in core.buckets.overlapping(layer):
        exchange = _allreduce_of(bucket)
        offset = bucket.span.start
        yield from exchange.residuals(slice(span.start - offset, span.stop - offset))
        start = max(span.start, offset)
        stop = min(span.stop, bucket.span.stop)
        in_layer = slice(start - span.start, stop - span.start)
        for _, moment in _StateArrays(bucket.outer).found if with_moments else ():
            if moment.size == bucket.x.size:
                yield in_layer, moment[start - offset : stop - offset]


def clear_entries(core: Core, layer: int, mask: Array, with_moments: bool) -> None:
    """Clear the residuals of an all-reduce, and maybe the moments, in a flat `mask` of `layer`."""
    for part, array in of_layer(core, layer, with_moments):
        namespace(array).copyto(array, 0, where=mask[part])


def clear_layers(core: Core, layers: Iterable[int]) -> None:
    """Clear the residuals and outer moments of an all-reduce in `layers`."""
    for layer in layers:
        for _, array in of_layer(core, layer, with_moments=True):
            array[...] = 0


def clear_all(core: Core, with_moments: bool) -> None:
    """Clear this rank's residuals under any architecture, and maybe the outer moments."""
    for bucket in core.buckets:
        shards = [outer for *_, outer in getattr(bucket.exchange, "blocks", ())]  # of `shared`
        for path, array in _StateArrays(bucket).found:
            if path.endswith((".residual", ".velocity")) or (with_moments and ".outer" in path):
                array[...] = 0
        for _, moment in _StateArrays(shards if with_moments else []).found:
            moment[...] = 0
