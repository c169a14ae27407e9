"""Wait-free backpropagation: each layer is sent as soon as its gradient is ready.

Source  Zhang et al., "Poseidon: an efficient communication architecture for distributed deep
        learning on GPU clusters", USENIX ATC 2017.  arXiv:1706.03292
Paper   for layer l = L .. 1:  g_l <- backward(l);  send g_l without waiting
Cost    one exchange per layer and round, overlapped with the backward pass of earlier layers
"""

from dataclasses import dataclass

from mpiddl.layout import BucketPlan, Layout
from mpiddl.registry import ComponentSpec
from mpiddl.schedule import schedules


@schedules.register("layerwise")
@dataclass(frozen=True)
class Layerwise(ComponentSpec):
    """One bucket per layer."""

    def plan(self, layout: Layout, itemsize: int) -> BucketPlan:
        """Return one bucket for each layer, in the layers' order."""
        return BucketPlan.from_groups(layout, (range(k, k + 1) for k in range(len(layout.names))))
