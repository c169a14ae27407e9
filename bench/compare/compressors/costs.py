"""The communication cost of a compressor, and its break-even bandwidth.

Uncompressed vectors are averaged by an all-reduce. Linear compressors use an all-reduce too, or
their own sequence of collectives, which is measured. Other messages are all-gathered, so each rank
decodes n payloads, or averaged by shards if that sends less. Compression saves time when sending
the saved bytes would take longer than encoding and decoding.
"""

import time
from collections import defaultdict
from collections.abc import Callable, Generator, Mapping
from dataclasses import dataclass, field
from itertools import count
from math import ceil, log2
from typing import Any

from mpiddl.architecture.means import CollectiveRunner
from mpiddl.comm.collectives import allgathers, allreduces
from mpiddl.comm.engine import Engine, Task
from mpiddl.comm.simulated import SimulatedCommunicator, Simulator
from mpiddl.compression import Compressor, MessageKey
from mpiddl.compression.base import AllGather, AllToAll, Broadcast, Merge
from mpiddl.compression.direct import open_compressor
from mpiddl.compression.oktopk import REFRESH_INTERVAL

RANKS = (2, 8, 32, 1024)
# the stored keys of `PATTERNS`
ALLREDUCE = "summed"
ALLGATHER = "gathered"
ALLTOALL = "shared"
BROADCAST = "told"
TREE_REDUCE = "merged"
PATTERNS: dict[str, Callable[[int], float]] = {
    ALLREDUCE: lambda n: 2 * (n - 1) / n,
    ALLGATHER: lambda n: n - 1,
    ALLTOALL: lambda n: (n - 1) / n,  # also an all-gather of one of n parts per rank
    BROADCAST: lambda n: ceil(log2(n)),  # along a tree
    TREE_REDUCE: lambda n: 2 * ceil(log2(n)),  # with the broadcast of the result
}
"""By communication pattern, how often a payload is sent sequentially when n ranks average."""


@dataclass(frozen=True)
class AveragingCost:
    """The cost of averaging one vector."""

    dense_bytes: int
    payload_bytes: Mapping[str, float]  # by the keys of `PATTERNS`
    encode_seconds: float  # for a rank's message
    decode_seconds: float  # for each received payload
    sharded_bytes: Mapping[int, float] = field(default_factory=dict)  # by n, if reduce=auto shards

    @property
    def summable(self) -> bool:
        """Whether messages are reduced, so that each rank receives one vector instead of n."""
        return ALLGATHER not in self.payload_bytes

    def bytes_sent(self, n: int) -> float:
        """Return the bytes on the critical path."""
        if n in self.sharded_bytes:
            return PATTERNS[ALLREDUCE](n) * self.sharded_bytes[n]
        return sum(PATTERNS[pattern](n) * nbytes for pattern, nbytes in self.payload_bytes.items())

    def ratio(self, n: int) -> float:
        """Return `bytes_sent` as a fraction of that of an uncompressed all-reduce."""
        return self.bytes_sent(n) / (PATTERNS[ALLREDUCE](n) * self.dense_bytes)

    def bytes_saved(self, n: int) -> float:
        """Return the bytes saved on the critical path, relative to an uncompressed all-reduce."""
        return PATTERNS[ALLREDUCE](n) * self.dense_bytes - self.bytes_sent(n)

    def coding_seconds(self, n: int) -> float:
        """Return each rank's seconds of encoding and decoding, taken as linear in the length."""
        if n in self.sharded_bytes:
            # A rank encodes its vector and one shard's mean, and decodes n shards in each phase.
            return (1 + 1 / n) * self.encode_seconds + 2 * self.decode_seconds
        return self.encode_seconds + n * self.decode_seconds

    def breakeven(self, n: int) -> float | None:
        """Return the Gbit/s below which compression saves time on `n` ranks; None if never."""
        saved = self.bytes_saved(n)
        return 8e-9 * saved / self.coding_seconds(n) if saved > 0 else None


SIMULATED_RANKS = 4
MESSAGES = 4
# The pattern of each collective that a compressor can request; any other is an all-reduce.
_PATTERN_OF = {Merge: TREE_REDUCE, AllGather: ALLTOALL, Broadcast: BROADCAST, AllToAll: ALLTOALL}


@dataclass(frozen=True)
class MeasuredAverage:
    """The measured cost of one average."""

    bytes: float  # of a vector whose all-reduce causes the same traffic
    pattern_bytes: dict[str, float]
    seconds: float  # the slowest rank's compute time, summed over phases; without reductions


def as_allreduce_size(total: float) -> float:
    """Return the bytes of the vector whose all-reduce sends `total` bytes over all ranks."""
    return total / (2 * (SIMULATED_RANKS - 1))


def amortized(compressor: Any, first: float, later: float) -> float:
    """Return the amortized cost, if periodic refreshes cost `first` and other messages `later`."""
    refresh_interval = getattr(compressor, "every", REFRESH_INTERVAL)
    return later + (first - later) / refresh_interval


def measure_average(compressor: Compressor, like: Any) -> MeasuredAverage:
    """Simulate averaging `like` (b,) with a linear `compressor`, and measure the cost.

    A periodic refresh (a dense message or a new selection) falls on the first message. Later
    messages have equal cost, and the fastest of their times is used.
    """
    sent = [0] * MESSAGES
    pattern_bytes = [defaultdict[str, float](float) for _ in sent]
    phase_seconds = [defaultdict[int, float](float) for _ in sent]  # of the slowest rank

    def program(comm: SimulatedCommunicator, _: Engine) -> Task[None]:
        execute = CollectiveRunner(comm, allreduces["halving_doubling"], allgathers["bruck"])
        state = open_compressor(compressor, like, MessageKey(0, comm.rank, 0, senders=comm.size))
        for message in range(MESSAGES):
            # The generator yields the collectives of one average, and is sent their results.
            before = comm.traffic.sent.bytes
            phases = state.average(like)
            reply = None
            for phase in count():
                began = time.thread_time()
                request = _next_request(phases, reply)
                elapsed = time.thread_time() - began
                phase_seconds[message][phase] = max(phase_seconds[message][phase], elapsed)
                if request is None:
                    break

                parts = 1 if isinstance(request, AllGather) else SIMULATED_RANKS  # gathers add up
                pattern = _PATTERN_OF.get(type(request), ALLREDUCE)
                pattern_bytes[message][pattern] += request.nbytes / parts
                reply = yield from execute(request, 0)
            sent[message] += comm.traffic.sent.bytes - before

    Simulator(SIMULATED_RANKS).run(program)
    seconds = [sum(phases.values()) for phases in phase_seconds]
    first, later = pattern_bytes[:2]
    return MeasuredAverage(
        bytes=as_allreduce_size(amortized(compressor, first=sent[0], later=sent[1])),
        pattern_bytes={name: amortized(compressor, first[name], later[name]) for name in first},
        seconds=amortized(compressor, first=seconds[0], later=min(seconds[1:])),
    )


def _next_request(phases: Generator[Any, Any, Any], reply: Any) -> Any:
    try:
        return phases.send(reply)
    except StopIteration:
        return None
