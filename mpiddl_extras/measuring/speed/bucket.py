"""Drive the exchange of one bucket as `mpiddl.train` does, without computing gradients."""

import warnings
from typing import TYPE_CHECKING

import numpy as np

from mpiddl.architecture import ExchangeContext
from mpiddl.architecture.excess import TrafficWarning
from mpiddl.arrays import Array
from mpiddl.comm.engine import Engine, Task
from mpiddl.compression import MessageKey
from mpiddl.layout import Layout
from mpiddl.replica import BucketState, Replica
from mpiddl.runtime.record import Recorder
from mpiddl.variant import Variant

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator


class BucketExchange:
    """One rank's side of the exchange of one bucket; collective.

    `text` is an architecture and a channel, such as ``gossip:ring / identity``. `update`,
    float32 (b,), is subtracted from the model before each round. Every rank is a worker.
    """

    def __init__(self, comm: MPICommunicator, text: str, update: Array, max_rounds: int) -> None:
        self.variant = variant = Variant.parse(f"bsp / {text} / whole / sgd:1>sgd:1")
        layout = Layout(("x",), (update.shape,))
        (bucket,) = variant.schedule.plan(layout, update.itemsize).buckets

        # The worker's model, all in one bucket.
        replica = Replica(np.zeros_like(update), accumulate=True)
        self.update = update
        spans = (slice(0, update.size),)
        self.state = state = BucketState(replica, bucket, spans, variant.optimizers, True)

        # The architecture's exchange for that bucket. The bench chose it, so it needs no advice.
        per_worker = (max_rounds,) * comm.size
        recorder = Recorder(max_rounds, per_worker, comm.rank, variant.architecture.has_servers)
        self.engine = Engine(comm)
        key = MessageKey(0, comm.rank, 0, senders=comm.size)
        context = ExchangeContext(
            comm.for_bucket(0), self.engine, state, variant.channel, key, variant.sync, recorder
        )
        with warnings.catch_warnings(action="ignore", category=TrafficWarning):
            state.exchange = variant.architecture.open(context)
        self.round = 0

    def run_rounds(self, count: int) -> None:
        """Run `count` communication rounds."""
        # Wait for this task only: server tasks stay alive between measurements.
        handle = self.engine.start(self._rounds(count), "rounds")
        engine = self.engine
        transport = engine.transport
        assert transport is not None
        while not handle.done:
            progressed = engine.step()
            if not transport.progress() and not progressed:
                transport.idle()

    def _rounds(self, count: int) -> Task[None]:
        state = self.state
        for _ in range(count):
            state.x -= self.update
            state.push(self.round)
            yield from state.pull(self.round, self.round)
            self.round += 1

    def close(self) -> None:
        """Shut down the servers."""
        self.engine.run(self.state.exchange.close())
