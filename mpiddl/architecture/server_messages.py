"""How a server receives pushes and sends replies; server_update.py has what it does with them.

`Server` owns the buffers and channel states of one shard. `RoundServer` collects a push from every
worker. `SequentialServer` queues single pushes, and saves memory by replying from their buffers.
"""

from functools import cached_property
from math import nan
from operator import attrgetter
from typing import Any, ClassVar

from mpiddl.architecture import ExchangeContext
from mpiddl.architecture.shards import Shard, open_downlink, open_uplink
from mpiddl.arrays import BLOCK_ENTRIES, Array, all_finite, defensive_copy, namespace
from mpiddl.comm import DONE, Request
from mpiddl.comm.engine import Handle, Task
from mpiddl.compression import Channel, ChannelState, is_uncompressed, restart_state, works_in_place
from mpiddl.errors import ProtocolError
from mpiddl.layout import intersect

type Reply = tuple[ChannelState, Array]  # the state that encoded it, and its payload
PUSH_TAG = 0
PULL_TAG = 1
_is_done = attrgetter("done")


class Server:
    """Base class for servers: the shard x (b,), its optimizer, channel states and logging.

    Replies are compressed by the channel `down`. If workers send models rather than updates,
    reference vectors start at x0.
    """

    exchanges_models: ClassVar[bool] = False
    _reply_header_bytes: ClassVar[int] = 0
    _reuses_buffers = False  # see `SequentialServer`
    transient: ClassVar[tuple[str, ...]] = (
        "recorder",
        "clocks",
        "mean",
        "local_reply",
        "recv_buffers",
        "local_state",
    )

    def __init__(self, context: ExchangeContext, shard: Shard, down: Channel) -> None:
        self.context = context
        self.shard = shard
        self.down = down
        self.comm = context.comm

        bucket = context.bucket
        part = shard.part
        self.recorder = context.recorder
        self.clocks = context.recorder.worker_rounds
        self.location = bucket.index, shard.server
        self.x = bucket.synced_x[part].copy()
        start = bucket.span.start
        self.span = slice(start + part.start, start + part.stop)

        xp = namespace(self.x)
        self.outer = bucket.optimizers.outer.open(self.x, intersect(bucket.layers, part))

        self.up = open_uplink(context, shard, self.x, self.exchanges_models)
        others = [worker for worker in range(len(self.clocks)) if worker != self.comm.rank]
        capacity = self.up.capacity
        if self._reuses_buffers:
            capacity = max(capacity, self._reply_header_bytes + self.x.nbytes)
        self.recv_buffers = {worker: xp.empty(capacity, xp.uint8) for worker in others}
        self.local_state: ChannelState  # channel state of the co-located worker's last push
        self.local_replied: Request  # completes when `local_reply` holds the reply to that push

        self.pushes = 0  # pushes processed, from all workers
        self.tasks: list[Handle[None]] = []
        self.record_shard(0)

    @cached_property
    def mean(self) -> Array:
        """The buffer (b,) for the update of x, allocated on first use."""
        return namespace(self.x).empty_like(self.x)

    @cached_property
    def local_reply(self) -> Array:
        """The last reply (b,) to the co-located worker, allocated on first use."""
        return namespace(self.x).empty_like(self.x)

    def open_downlink(self) -> ChannelState:
        """Return a new downlink channel state."""
        return open_downlink(self.context, self.shard, self.down, self.x)

    def push_local(self, state: ChannelState) -> Request:
        """Accept the co-located worker's push on `state`; completes when `local_reply` is set."""
        self.local_state = state
        self.local_replied = replied = Request(f"server {self.shard.server}, on this rank")
        self.on_local_push()
        return replied

    def on_local_push(self) -> None:
        """Handle a push from the co-located worker."""

    def limits_changed(self) -> None:
        """Stop waiting for the workers that have reached their limit of rounds."""

    def apply_held_pushes(self) -> None:
        """Apply the pushes that have been answered but not applied; no further one will come."""

    def drop_held_pushes(self) -> None:
        """Forget those pushes, as when another model is loaded."""

    def restart(self) -> None:
        """Set the shard, and the references of the channels that carry models, to `synced_x`."""
        self.x[...] = self.context.bucket.synced_x[self.shard.part]
        for state in self.downlinks():
            restart_state(state, self.x)
        if self.exchanges_models:
            restart_state(self.up, self.x)

    def downlinks(self) -> list[ChannelState]:
        """Return the channel states of the replies."""
        raise NotImplementedError

    def decode_push(self, worker: int, nbytes: int) -> Array:
        """Decode the last push of `worker`; the result (b,) must not be modified."""
        if worker == self.comm.rank:
            return self.local_state.decompressed()
        return self.up.decode_message(worker, self.recv_buffers[worker][:nbytes])

    def record_push(self, worker: int, clock: int, delay: int, nbytes: int) -> list[int]:
        """Count and log a push; return its row in the event log."""
        self.pushes += 1
        return self.recorder.event_log.record(*self.location, worker, worker, clock, delay, nbytes)

    def encode_model(self, state: ChannelState) -> Reply:
        """Encode x, or a stateless NaN if non-finite."""
        if all_finite(self.x):
            return state, state.encode_message(defensive_copy(self.x, state))
        self.mean[...] = nan
        return state.compressor_state, state.compressor_state.encode_message(self.mean)

    def send_reply(
        self, worker: int, row: list[int], staleness: int, state: ChannelState, payload: Array
    ) -> Request:
        """Send `worker` the `payload` encoded on `state`; `staleness` is in rounds."""
        if staleness > self.context.sync.staleness:
            raise ProtocolError(
                f"staleness {staleness} of worker {worker} violates {self.context.sync}"
            )

        is_local = worker == self.comm.rank
        self.recorder.event_log.record_reply(row, staleness, 0 if is_local else payload.nbytes)
        if not is_local:
            return self.comm.isend(payload, worker, PULL_TAG)

        if self._reuses_buffers or works_in_place(state):
            self.local_reply = state.decompressed()
        else:
            self.local_reply[...] = state.decompressed()
        self.local_replied.finish()
        return self.local_replied

    def record_shard(self, pushes: int) -> None:
        """Report the shard to the recorder after `pushes` pushes."""
        self.recorder.record_shard(pushes, self.span, self.x, self.comm)


class RoundServer(Server):
    """Base class for servers that wait for the pushes of all workers in each round.

    Co-located servers on several nodes swap pushes, and then replies. To use both directions of a
    TCP connection at once, such a rank `sends_first` and only then receives; see comm/mpi.py.
    """

    transient: ClassVar[tuple[str, ...]] = ("sends_first", "_awaiting_replies")

    def __init__(self, context: ExchangeContext, shard: Shard, down: Channel) -> None:
        super().__init__(context, shard, down)
        self.local_push: Request  # completes when the co-located worker has pushed
        self.round = 0
        self.reply_state = self.open_downlink()

        comm = self.comm
        spans_nodes = hasattr(comm, "local_ranks") and len(comm.local_ranks) < comm.size
        self.sends_first = spans_nodes and comm.rank < len(self.clocks)
        self._awaiting_replies: list[Request] = []
        self.tasks = [context.engine.start(self._serve(), f"server {shard.server}")]

    def close_round(self, sizes: dict[int, int]) -> list[Request]:
        """Apply the pushes (`sizes`: bytes per worker), and start the replies."""
        raise NotImplementedError

    def replies_started(self) -> Request:
        """Return a request that completes when this server has started its next replies."""
        self._awaiting_replies.append(Request(f"server {self.shard.server}, on this rank"))
        return self._awaiting_replies[-1]

    def on_local_push(self) -> None:
        """Signal that the co-located worker has pushed."""
        self.local_push.finish()

    def limits_changed(self) -> None:
        """Close the current round if only stopped workers are missing."""
        self.tasks[0].wake()

    def downlinks(self) -> list[ChannelState]:
        """Return the one channel state of all replies."""
        return [self.reply_state]

    def _active(self) -> list[int]:
        """Return the workers that have not reached their limit; a wait may change the answer."""
        clock = self.round
        return [worker for worker, limit in enumerate(self.context.round_limits) if clock < limit]

    def _serve(self) -> Task[None]:
        rank = self.comm.rank
        sends: list[Request] = []  # the last reply to a finished worker may be pending
        while active := self._active():
            pushes = dict.fromkeys(active, DONE)
            if rank in pushes:
                pushes[rank] = self.local_push = Request("the co-located worker")
                while self.sends_first and not self.local_push.done and rank in active:
                    yield self.local_push
                    active = self._active()
            for worker in pushes:
                if worker != rank:
                    pushes[worker] = self.comm.irecv(self.recv_buffers[worker], worker, PUSH_TAG)

            while True:
                awaited = [*sends, *map(pushes.__getitem__, active)]
                if all(map(_is_done, awaited)):
                    break
                yield awaited
                active = self._active()
            if not active:
                return
            sends = self.close_round({worker: pushes[worker].nbytes for worker in active})
            while self._awaiting_replies:
                self._awaiting_replies.pop().finish()


class SequentialServer(Server):
    """Base class for servers that process pushes one at a time, in arrival or replay order.

    A worker pushes again only when it has the reply, so that can leave from the buffer of the push.
    So a subclass must call `send_reply` once for each push, and finish with the push before it
    encodes the reply.
    """

    transient: ClassVar[tuple[str, ...]] = ("_reuses_buffers", "_reply_started", "_reply_sent")

    def __init__(self, context: ExchangeContext, shard: Shard, down: Channel) -> None:
        is_long = shard.part.stop - shard.part.start > BLOCK_ENTRIES
        self._reuses_buffers = (
            is_uncompressed(down)
            and (context.bucket.in_place or is_long)  # small simulations need no more waits
        )
        self._reply_started: dict[int, Request] = {}  # by worker, for its last push
        self._reply_sent: dict[int, Request] = {}

        super().__init__(context, shard, down)
        self.states = [self.open_downlink() for _ in self.clocks]  # replies differ by worker
        self.pending: dict[int, Request] = {}  # pushes, in arrival order
        replay_order = context.recorder.replay_order
        self.order = None if replay_order is None else replay_order[self.location]

    def process(self, worker: int, push: Request) -> None:
        """Process a push; finish the request `push` once its receive buffer can be reused."""
        raise NotImplementedError

    def expects(self, worker: int) -> bool:
        """Return whether `worker` will push again."""
        raise NotImplementedError

    def downlinks(self) -> list[ChannelState]:
        """Return the channel state of each worker's replies."""
        return self.states

    def listen(self) -> None:
        """Start one receive task per remote worker."""
        start = self.context.engine.start
        name = f"server {self.shard.server}"
        self.tasks = [start(self._listen(worker), name) for worker in self.recv_buffers]

    def on_local_push(self) -> None:
        """Queue the co-located worker's push."""
        self._arrive(self.comm.rank, 0)

    def send_reply(
        self, worker: int, row: list[int], staleness: int, state: ChannelState, payload: Array
    ) -> Request:
        """Send the reply, and tell the worker's listener if that waits for the buffer."""
        sent = super().send_reply(worker, row, staleness, state, payload)
        if worker in self._reply_started:
            self._reply_sent[worker] = sent
            self._reply_started[worker].finish()
        return sent

    def _listen(self, worker: int) -> Task[None]:
        while self.expects(worker):
            if worker in self._reply_started:  # MPI forbids a receive into a buffer being sent
                yield self._reply_started[worker]
                yield self._reply_sent[worker]

            push = self.comm.irecv(self.recv_buffers[worker], worker, PUSH_TAG)
            yield push
            if self._reuses_buffers:
                self._reserve_for_reply(worker)
            yield self._arrive(worker, push.nbytes)

    def _reserve_for_reply(self, worker: int) -> None:
        """Make the next reply to `worker` overwrite its push."""
        start = self._reply_header_bytes
        state: Any = self.states[worker]
        state.payload = self.recv_buffers[worker][start : start + state.capacity]
        self._reply_started[worker] = Request(f"the reply to worker {worker}")

    def _arrive(self, worker: int, nbytes: int) -> Request:
        """Queue a push and process those due; completes when its receive buffer is free."""
        self.pending[worker] = free = Request(f"turn of worker {worker}")
        free.nbytes = nbytes
        while (next_worker := self._next_worker()) in self.pending:
            self.process(next_worker, self.pending.pop(next_worker))
        return free

    def _next_worker(self) -> int:
        """Return the worker whose push is next, or -1 if there is none."""
        if self.order is None:
            return next(iter(self.pending), -1)
        return self.order[self.pushes] if self.pushes < len(self.order) else -1
