"""Orders in which buckets cross the network, for `bench.perfmodel.step.predict_step`."""

from dataclasses import dataclass
from heapq import heappop, heappush
from math import inf

import numpy as np

from bench.perfmodel.step import CostFunction, Interval, transfer_end
from mpiddl.arrays import Array


@dataclass(frozen=True)
class SerialTransfers:
    """A communication model that transfers one bucket at a time."""

    idle_cost: CostFunction  # the transfer time
    busy_cost: CostFunction | None = None  # the same during the backward pass; default: `idle_cost`
    encode: CostFunction | None = None
    decode: CostFunction | None = None

    def spans(
        self, sizes: Array, ready: Array, backward_end: float, order: Array
    ) -> list[Interval]:
        """Return the start and end time of each transfer."""
        idle = self.idle_cost(sizes)
        busy = idle if self.busy_cost is None else self.busy_cost(sizes)
        ready_times = ready.tolist()
        idle_seconds = idle.tolist()
        busy_seconds = busy.tolist()
        priorities = order.tolist()

        count = len(ready_times)
        spans: list[Interval] = [(0.0, 0.0)] * count
        waiting: list[tuple[int, int]] = []  # a heap of (priority, bucket)
        now = 0.0
        next_ready = 0
        for _ in range(count):
            # Queue all buckets that are ready by now; if there is none, wait for the next.
            if not waiting:
                now = max(now, ready_times[next_ready])
            while next_ready < count and ready_times[next_ready] <= now:
                heappush(waiting, (priorities[next_ready], next_ready))
                next_ready += 1

            _, bucket = heappop(waiting)
            end = transfer_end(now, idle_seconds[bucket], busy_seconds[bucket], backward_end)
            spans[bucket] = (now, end)
            now = end
        return spans


@dataclass(frozen=True)
class PreemptiveTransfers:
    """Priority among small chunks: a bucket interrupts those that were ready before it.

    It first waits for the bytes in flight, taken to be half the `credit`. Their exact number
    depends on chance alignments, by which a slightly faster link could give a longer step.
    """

    idle_cost: CostFunction
    busy_cost: CostFunction
    credit: float
    encode: CostFunction | None = None
    decode: CostFunction | None = None

    def spans(
        self, sizes: Array, ready: Array, backward_end: float, order: Array
    ) -> list[Interval]:
        """Return when each bucket is ready, and when it and all later ones have arrived."""
        # From the most urgent bucket on: the time to send it and all that are more urgent.
        idle = self.idle_cost(sizes)[::-1].cumsum().tolist()
        busy = self.busy_cost(sizes)[::-1].cumsum().tolist()
        backlogs = zip(ready[::-1].tolist(), idle, busy, strict=True)
        ends = np.maximum.accumulate([transfer_end(*backlog, backward_end) for backlog in backlogs])

        delayed = np.minimum(ends + self.idle_cost(np.array(self.credit / 2)), ends[-1])
        return list(zip(ready.tolist(), delayed[::-1].tolist(), strict=True))


@dataclass(frozen=True)
class ServerPipeline:
    """Remote parameter servers as a pipeline: bus to the NIC, push, pull, and bus again.

    The bus is half duplex, the NIC full duplex.
    """

    bus: float  # seconds per byte, in each direction
    wire: float  # the same on the network
    contention: float = 0.0  # relative bus slowdown during the backward pass; 1 halves the speed
    encode: CostFunction | None = None
    decode: CostFunction | None = None

    def spans(
        self, sizes: Array, ready: Array, backward_end: float, order: Array
    ) -> list[Interval]:
        """Return the start and end time of each transfer, in FIFO order; `order` is ignored."""

        def cross_bus(bucket: int, begin: float) -> float:
            seconds = bus_times[bucket]
            return transfer_end(begin, seconds, (1 + self.contention) * seconds, backward_end)

        arrivals = ready.tolist()
        bus_times = (self.bus * sizes).tolist()
        wire_times = (self.wire * sizes).tolist()
        count = len(sizes)
        begins = [0.0] * count
        replied = [inf] * (count + 1)
        ends = [0.0] * count

        # The bus takes whichever is ready first: the next bucket to push, or the next reply.
        now = pushed = pulled = 0.0  # when bus, sender and receiver are free again
        next_push = next_reply = 0
        while next_reply < count:
            if next_push < count and arrivals[next_push] <= replied[next_reply]:
                begins[next_push] = max(now, arrivals[next_push])
                now = cross_bus(next_push, begins[next_push])
                pushed = max(pushed, now) + wire_times[next_push]
                replied[next_push] = pulled = max(pulled, pushed) + wire_times[next_push]
                next_push += 1
            else:
                ends[next_reply] = now = cross_bus(next_reply, max(now, replied[next_reply]))
                next_reply += 1
        return list(zip(begins, ends, strict=True))
