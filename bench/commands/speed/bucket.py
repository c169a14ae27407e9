"""Drive the exchange of one bucket as `mpiddl.train` does, without computing gradients."""

from __future__ import annotations

from typing import TYPE_CHECKING

import numpy as np

from mpiddl.architecture import ExchangeContext
from mpiddl.arrays import Array
from mpiddl.comm.engine import Engine, Task
from mpiddl.compression import Key
from mpiddl.layout import Layout
from mpiddl.record import Recorder
from mpiddl.replica import BucketState, Replica
from mpiddl.variant import Variant

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator


class Exchange:
    """One rank's side of the exchange of one bucket; collective.

    Parameters
    ----------
    comm : MPICommunicator
        The communicator; every rank is a worker.
    text : str
        Architecture and channel in variant syntax, such as ``gossip:ring / identity``.
    step : float32 (b,)
        The update subtracted from the model before each round.
    total : int
        Maximum number of communication rounds.
    """

    def __init__(self, comm: MPICommunicator, text: str, step: Array, total: int) -> None:
        variant = Variant.parse(f"bsp / {text} / whole / sgd:1>sgd:1")
        layout = Layout(("x",), (step.shape,))
        (bucket,) = variant.schedule.plan(layout, step.itemsize).buckets
        replica = Replica(np.zeros_like(step), accumulate=True)
        # lane: the bucket's state; seats: the inner and outer optimizers
        self.lane, self.step = (
            BucketState(replica, bucket, (slice(0, step.size),), variant.seats, True),
            step,
        )
        # served: servers hold the global model
        recorder = Recorder(total, (total,) * comm.size, comm.rank, variant.architecture.served)
        # speakers: the number of senders
        self.engine, key = Engine(comm), Key(0, comm.rank, 0, speakers=comm.size)
        self.lane.exchange = variant.architecture.open(
            ExchangeContext(
                comm.lane(0), self.engine, self.lane, variant.channel, key, variant.sync, recorder
            )
        )
        self.clock = 0

    def clocks(self, many: int) -> None:
        """Run `many` communication rounds."""
        self._run(self._clocks(many))

    def _clocks(self, many: int) -> Task[None]:
        state = self.lane
        for _ in range(many):
            state.x -= self.step
            state.push(self.clock)
            yield from state.pull(self.clock, self.clock)
            self.clock += 1

    def _run(self, task: Task[None]) -> None:
        # Wait for this task only: server tasks stay alive between measurements.
        handle, engine = self.engine.start(task, "clocks"), self.engine
        transport = engine.transport
        assert transport is not None
        while not handle.done:
            moved = engine.step()
            if not transport.progress() and not moved:
                transport.idle()

    def close(self) -> None:
        """Shut down the servers."""
        self.engine.run(self.lane.exchange.close())
