"""Let a small model's layers take as long as a large one's; see `Run.compute_seconds`."""

from mpiddl.comm import Communicator
from mpiddl.comm.engine import Task
from mpiddl.job import Run


class EmulatedCompute:
    """The time that each layer of one `step` pretends to compute.

    Under MPI every timer fires a little late. So that this does not add up over the layers, the
    next sleep is shorter by the time `overslept`.
    """

    def __init__(self, job: Run, comm: Communicator, step: int) -> None:
        self.comm = comm
        self.forward_seconds, self.backward_seconds = job.layer_seconds(comm.rank, step)
        self.overslept = 0.0

    def forward(self, layer: int, after: Task[None]) -> Task[None]:
        """Run the task `after`, which pulls the layer, and then wait for its forward pass."""
        began = self.comm.now() if self.overslept else 0.0
        yield from after
        if self.overslept:  # a punctual worker would only have waited longer
            self.overslept = max(0.0, self.overslept - (self.comm.now() - began))

        if self.forward_seconds[layer]:
            yield from self._sleep(self.forward_seconds[layer], f"forward {layer}")
            self.forward_seconds[layer] = 0.0  # PARAMS_NEEDED may be yielded again for this layer

    def backward(self, layer: int) -> Task[None]:
        """Wait for the layer's backward pass."""
        if self.backward_seconds[layer]:
            yield from self._sleep(self.backward_seconds[layer], f"backward {layer}")

    def _sleep(self, seconds: float, label: str) -> Task[None]:
        comm = self.comm
        made_up = min(self.overslept, max(0.0, seconds))
        comm.traffic.compute_seconds += made_up

        deadline = comm.now() + (seconds - made_up)
        yield comm.emulate_compute(seconds - made_up, label)
        self.overslept = self.overslept - made_up + max(0.0, comm.now() - deadline)
