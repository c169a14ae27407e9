"""The whole vector in one message, after the backward pass."""

from dataclasses import dataclass

from mpiddl.layout import Layout, Plan
from mpiddl.registry import Described
from mpiddl.schedule import schedules


@schedules.register("whole")
@dataclass(frozen=True)
class Whole(Described):
    """One bucket."""

    def plan(self, layout: Layout, itemsize: int) -> Plan:
        """Return a single bucket with all layers."""
        return Plan.of(layout, [range(len(layout.names))])
