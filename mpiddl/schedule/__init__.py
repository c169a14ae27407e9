"""Communication schedules: how layers are grouped into buckets, and the order of sending them.

| text                  | variant     | buckets                                                |
|-----------------------|-------------|--------------------------------------------------------|
| `whole`               | Whole       | one: the whole vector, after the last layer            |
| `layerwise`           | Layerwise   | one per layer, sent as soon as its gradient is ready   |
| `fused:SIZE`          | Fused       | consecutive layers of at most SIZE, as in `fused:25MB` |
| `merged:SECONDS,..`   | Merged      | consecutive layers, minimizing the completion time     |
| `partitioned:SIZE,..` | Partitioned | chunks of layers, earliest layers first                |
| `planned:SECONDS,..`  | Planned     | merged or partitioned, by predicted step time          |

A bucket is a slice of the flat model that is sent as a unit, and a plan is the list of buckets.
A problem yields PARAMS_NEEDED before it reads a layer, and GRAD_READY once its gradient is final.

A schedule is a pure function from a layout and an item size to a plan. Without compression, the
plan affects only rounding, and not even that if the summation order is independent of position. For
compressors that work per bucket, the plan is part of the algorithm.

During computation, communication progresses only when the problem yields an event. Under MPI this
should happen every few milliseconds; a slower layer may repeat its PARAMS_NEEDED. A snapshot waits
for all layers, so the forward pass after it overlaps no communication.

Reading order: whole.py, layerwise.py, fused.py; sizes.py, partitioned.py; timed.py,
merged.py, planned.py. priority.py is no schedule: it orders the sends of a plan while a step runs.
"""

from typing import Any, Protocol

from mpiddl.layout import BucketPlan, Layout
from mpiddl.registry import Registry

__all__ = ["Schedule", "schedules"]


class Schedule(Protocol):
    """Partitions the parameter vector into buckets."""

    def plan(self, layout: Layout, itemsize: int) -> BucketPlan:
        """Return buckets that partition [0, d), for entries of `itemsize` bytes, 4 or 8."""


schedules: Registry[Any] = Registry("mpiddl.schedule", "schedule")
schedules.example_values = {
    "size": "4MB",
    "credit": "16MB",
    "backward": "0.1",
    "alpha": "1e-4",
    "beta": "1e-9",
}
