"""Wait-free backpropagation: each layer is sent as soon as its gradient is ready.

Source  Zhang et al., "Poseidon: an efficient communication architecture for distributed deep
        learning on GPU clusters", USENIX ATC 2017.  arXiv:1706.03292
Paper   for layer l = L .. 1:  g_l <- backward(l);  send g_l without waiting
Cost    one exchange per layer and round, overlapped with the backward pass of earlier layers
"""

from dataclasses import dataclass

from mpiddl.layout import Layout, Plan
from mpiddl.registry import Described
from mpiddl.schedule import schedules


@schedules.register("layerwise")
@dataclass(frozen=True)
class Layerwise(Described):
    """One bucket per layer."""

    def plan(self, layout: Layout, itemsize: int) -> Plan:
        """Return one bucket for each layer, in the layers' order."""
        return Plan.of(layout, (range(layer, layer + 1) for layer in range(len(layout.names))))
