"""The whole vector in one message, after the backward pass."""

from dataclasses import dataclass

from mpiddl.layout import BucketPlan, Layout
from mpiddl.registry import ComponentSpec
from mpiddl.schedule import schedules


@schedules.register("whole")
@dataclass(frozen=True)
class Whole(ComponentSpec):
    """One bucket."""

    def plan(self, layout: Layout, itemsize: int) -> BucketPlan:
        """Return a single bucket with all layers."""
        return BucketPlan.from_groups(layout, [range(len(layout.names))])
