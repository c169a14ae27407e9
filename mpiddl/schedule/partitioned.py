"""Priority scheduling: layers are split into chunks, and earlier layers are sent first.

Source  Jayarajan et al., "Priority-based parameter propagation for distributed DNN training" (P3),
        MLSys 2019.  arXiv:1905.03960;  Peng et al., "A generic communication scheduler for
        distributed DNN training acceleration" (ByteScheduler), SOSP 2019
Paper   split each layer into chunks of at most `size`; send the ready chunk of the earliest layer
        while at most `credit` is in flight;  the next forward pass waits layer by layer
Cost    one exchange per chunk and round. Chunks in flight cannot be preempted, so a small credit
        lets early layers start sooner, while a large one hides latency
Differs from the paper: P3 has a credit of one chunk. The chunks of a layer have equal sizes. See
mpiddl/schedule/priority.py for the scheduler.
"""

from collections.abc import Iterator
from dataclasses import dataclass

from mpiddl.arrays import ceil_div
from mpiddl.layout import Bucket, BucketPlan, Layout
from mpiddl.registry import ComponentSpec
from mpiddl.schedule import schedules
from mpiddl.schedule.sizes import in_bytes
from mpiddl.system.validation import MAX_BUCKETS, require_at_most

EXAMPLE = "partitioned:4MB,credit=16MB"


@schedules.register("partitioned")
@dataclass(frozen=True)
class Partitioned(ComponentSpec):
    """Chunks of layers, with priority for earlier layers.

    `size` is the maximum chunk size, in the format of `Fused`. `credit` is the maximum number of
    bytes in flight per rank; one chunk of any size is always allowed.
    """

    size: str
    credit: str

    def __post_init__(self) -> None:
        for size in (self.size, self.credit):
            in_bytes(size, EXAMPLE)

    def plan(self, layout: Layout, itemsize: int) -> BucketPlan:
        """Return the chunks of every layer; the chunk size is at least one entry."""
        longest = max(1, in_bytes(self.size, EXAMPLE) // itemsize)
        chunks = sum(ceil_div(size, longest) or 1 for size in layout.sizes)
        require_at_most(chunks, MAX_BUCKETS, f"chunks of {self.size}", f"use {EXAMPLE}")
        layers = range(len(layout.names))
        cut = [
            (layer, span) for layer in layers for span in split_evenly(layout.span(layer), longest)
        ]
        buckets = (Bucket(i, span, range(layer, layer + 1)) for i, (layer, span) in enumerate(cut))
        return BucketPlan(tuple(buckets), in_bytes(self.credit, EXAMPLE))


def split_evenly(span: slice, longest: int) -> Iterator[slice]:
    """Split `span` evenly into the fewest chunks of at most `longest` entries."""
    size = span.stop - span.start
    pieces = max(1, ceil_div(size, longest))
    bounds = [span.start + size * i // pieces for i in range(pieces + 1)]
    return map(slice, bounds, bounds[1:])
