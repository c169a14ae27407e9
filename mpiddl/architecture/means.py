"""The mean of all ranks' compressed updates, by all-reduce or all-gather.

Summable payloads are all-reduced; compressors with several communication phases can request further
collectives. Other payloads are all-gathered, decoded on every rank and summed in rank order, so the
result is bitwise identical on all ranks, or they are averaged by shards (scatter.py). Each mean in
flight has its own buffers.

Notation
        `station`: the exchange's context
        `lane`: the bucket's state
        `line`: channel state
        `say`: encode
        n: the number of ranks
        b: entries of the bucket
        `line.rounds(v)`: a generator that yields each array to average, or request for a collective
            (`asked`), and is sent the result; used if `line.linear`
"""

from __future__ import annotations

from typing import Any, ClassVar, Protocol, cast

from mpiddl.architecture import ExchangeContext
from mpiddl.architecture.excess import monitor_of
from mpiddl.architecture.scatter import ScatteredMean, ShardedChannel, scatters
from mpiddl.arrays import Array, namespace
from mpiddl.comm import Communicator
from mpiddl.comm.collectives import Allgather, Allreduce, allreduces
from mpiddl.comm.collectives.alltoall import alltoall
from mpiddl.comm.collectives.broadcast import broadcast
from mpiddl.comm.collectives.merge import merge
from mpiddl.comm.engine import Task
from mpiddl.compression import ChannelState
from mpiddl.compression.base import AllToAll, Broadcast, Gather, Merge

__all__ = ["Answers", "Mean", "Means"]


class Answers:
    """Runs the collectives that compressors request (compression/base.py); arrays are averaged."""

    def __init__(self, comm: Communicator, allreduce: Allreduce, allgather: Allgather) -> None:
        self.comm, self.allreduce, self.allgather = comm, allreduce, allgather
        self.divides = "auto" in getattr(allreduce, "args", ())  # `collective` binds the name

    def __call__(self, asked: Any, tag: int) -> Task[Any]:
        """Run the request `asked` and return its result; collective."""
        comm = self.comm
        if isinstance(asked, Broadcast):
            # speaker: the root rank
            return (yield from broadcast(comm, asked.payload, asked.speaker, tag))
        if isinstance(asked, Merge):
            return (yield from merge(comm, asked.payload, asked.capacity, asked.join, tag))
        if isinstance(asked, Gather | AllToAll):
            aligned = -(-asked.capacity // 8) * 8  # align rows to 8 bytes
            rows = namespace(asked.payload).empty((comm.size, aligned), "uint8")
            if isinstance(asked, Gather):
                used = yield from self.allgather(comm, asked.payload, rows, tag)
            else:
                used = yield from alltoall(comm, asked.payload, asked.sizes, rows, tag)
            return [rows[source, :size] for source, size in enumerate(used)]
        if self.divides:  # in the same pass as the sum
            yield from cast(Any, allreduces["auto"])(comm, asked, tag, mean=True)
        else:
            yield from self.allreduce(comm, asked, tag)
            asked /= comm.size
        return asked


class Means:
    """Channel state and buffers for averaging one bucket across ranks.

    Parameters
    ----------
    station : ExchangeContext
        The context of this bucket and rank.
    allreduce, allgather : Allreduce, Allgather
        The collectives.
    depth : int
        Maximum number of means in flight; they use tags 0 to `depth` - 1.
    reduce : str
        The form for payloads that cannot be summed: ``gather``, ``scatter`` or ``auto``.
    warn : bool
        Whether to warn if all-gathers send more than no compression would.
    """

    transient: ClassVar[tuple[str, ...]] = ("like", "parts", "rows", "monitor")  # not checkpointed

    def __init__(
        self,
        station: ExchangeContext,
        allreduce: Allreduce,
        allgather: Allgather,
        depth: int = 1,
        reduce: str = "gather",
        warn: bool = True,
    ) -> None:
        self.comm, self.like = station.comm, station.lane.x
        self.allreduce, self.allgather, self.depth = allreduce, allgather, depth
        self.answer = Answers(self.comm, allreduce, allgather)  # runs a requested collective
        bucket = station.key.shapes, self.like.size, self.like.dtype
        self.sharded = None
        if scatters(reduce, station.channel.compressor, *bucket, self.comm.size):
            self.sharded = ShardedChannel(station)
        else:
            self.line = station.line(self.like)
        self.monitor = monitor_of(station) if warn and reduce == "gather" else None
        self.begun = 0
        self.parts: dict[int, Array] = {}  # by tag, allocated on first use
        self.rows: dict[int, tuple[Array, Array]] = {}

    def say(self, v: Array, finite: bool) -> Mean:
        """Encode `v` (b,) and return its pending mean; bypass channel state unless `finite`."""
        number, tag = self.begun, self.begun % self.depth
        self.begun += 1
        if self.sharded is not None:
            return ScatteredMean(
                self.sharded,
                self.comm,
                self.allgather,
                v,
                is_finite=finite,
                number=number,
                tag=tag,
                overlaps=self.depth > 1,
            )
        line = self.line if finite else self.line.direct
        return (_Reduced if line.linear else _Gathered)(self, line, v, tag)

    def count(self, gathered: int) -> None:
        """Report the total size of the payloads that one mean has all-gathered."""
        if self.monitor is not None:
            self.monitor.count(gathered, self.like.nbytes)

    def own(self, tag: int, part: Array) -> Array:
        """Return `part`, or a copy if the channel may overwrite it while it is in flight."""
        if self.depth == 1:
            return part
        if tag not in self.parts:
            self.parts[tag] = namespace(part).empty_like(part)
        self.parts[tag][...] = part
        return self.parts[tag]

    def room(self, tag: int, capacity: int) -> tuple[Array, Array]:
        """Return buffers for all payloads (n, capacity) and this rank's decoded update (b,)."""
        if tag not in self.rows:
            xp, aligned = namespace(self.like), -(-capacity // 8) * 8  # align rows to 8 bytes
            rows = xp.empty((self.comm.size, aligned), xp.uint8)
            self.rows[tag] = rows, xp.empty_like(self.like)
        return self.rows[tag]


class Mean(Protocol):
    """A pending mean. Means must be taken in send order, since `take` updates channel state."""

    nbytes: int  # size of this rank's payload

    def travel(self) -> Task[None]:
        """Run the collective, possibly concurrently with those of other means."""
        raise NotImplementedError

    def take(self) -> Task[Array]:
        """Return the mean (b,), valid until the next one is taken."""
        raise NotImplementedError


class _Reduced(Mean):
    """A pending mean whose collectives the channel state requests, one after another."""

    def __init__(self, means: Means, line: ChannelState, v: Array, tag: int) -> None:
        self.means, self.tag, self.rounds = means, tag, line.rounds(v)
        self.asked = means.own(tag, next(self.rounds))
        self.nbytes, self.gathered = self.asked.nbytes, 0

    def travel(self) -> Task[None]:
        gathers = isinstance(self.asked, Gather)
        self.asked = yield from self.means.answer(self.asked, self.tag)
        if gathers:
            self.gathered += sum(payload.size for payload in self.asked)

    def take(self) -> Task[Array]:
        while True:  # one iteration per collective of the compressor; one for identity
            try:
                self.asked = self.rounds.send(self.asked)
            except StopIteration as stop:
                if self.gathered:
                    self.means.count(self.gathered)
                return stop.value
            yield from self.travel()


class _Gathered(Mean):
    """A pending mean of all-gathered payloads."""

    def __init__(self, means: Means, line: ChannelState, v: Array, tag: int) -> None:
        self.means, self.tag, self.line = means, tag, line
        payload, me = line.send(v), means.comm.rank
        self.rows, self.decoded = means.room(tag, line.capacity)  # room: this tag's buffers
        self.mine = self.rows[me, : payload.size]
        self.mine[...] = payload
        # said(): this rank's message, decompressed
        self.decoded[...] = line.said()  # copy, since the next send overwrites it
        self.nbytes = payload.nbytes

    def travel(self) -> Task[None]:
        comm = self.means.comm
        self.used = yield from self.means.allgather(comm, self.mine, self.rows, self.tag)

    def take(self) -> Task[Array]:
        yield from ()
        mean, comm = namespace(self.decoded).zeros_like(self.decoded), self.means.comm
        for source in range(comm.size):
            payload = self.rows[source, : self.used[source]]
            mean += self.decoded if source == comm.rank else self.line.receive(source, payload)
        mean /= comm.size
        self.means.count(sum(self.used))
        return mean
