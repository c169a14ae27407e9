"""Automatic choice between merged layers and prioritized chunks, by predicted step time.

Idea    A step is modelled from the start of a backward pass to the end of the next forward pass.
        Exchanges are sequential and cost `alpha` plus `beta` per byte, and a layer's forward pass
        waits for its exchange. Merging pays the least latency, but all exchanges must complete
        before the forward pass. Chunks pay more, but later layers can arrive while earlier ones
        compute. The faster plan is chosen, or the merged one in a tie. A layer's forward pass is
        taken to last half as long as its backward pass
Credit  `CREDIT_CHUNKS`. One chunk, as in P3, lets early layers start sooner and is slightly
        faster if links never idle, but a rank then sends nothing while it processes received data
Cost    a few predictions of some milliseconds each, once before the run
Quality if the given times are accurate, no slower than `whole`, `layerwise` or `fused`, whose plans
        `merged` also considers. A single message is chosen when it is best
"""

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from functools import lru_cache
from heapq import heappop, heappush
from math import inf

from mpiddl.arrays import ceil_div
from mpiddl.layout import BucketPlan, Layout
from mpiddl.schedule import schedules
from mpiddl.schedule.merged import Merged
from mpiddl.schedule.partitioned import Partitioned
from mpiddl.schedule.timed import TimedSchedule
from mpiddl.system.validation import MAX_BUCKETS

CREDIT_CHUNKS = 4  # chunks in flight
MAX_HALVINGS = 7  # candidate chunk sizes range from the largest layer down to 1/128 of it


@schedules.register("planned")
@dataclass(frozen=True)
class Planned(TimedSchedule):
    """The plan with the shortest predicted step time."""

    def plan(self, layout: Layout, itemsize: int) -> BucketPlan:
        """Return the best candidate plan."""
        return _best(self, layout, itemsize, tuple(self.backward_times(layout).tolist()))

    def candidates(self, layout: Layout, itemsize: int) -> Iterator[BucketPlan]:
        """Yield the candidates: the merged plan and one partitioned plan per chunk size."""
        yield Merged(self.backward, self.alpha, self.beta).plan(layout, itemsize)
        for halvings in range(MAX_HALVINGS + 1):
            size = max(itemsize, max(layout.sizes) * itemsize >> halvings)
            chunks = sum(ceil_div(entries, size // itemsize) or 1 for entries in layout.sizes)
            if chunks > MAX_BUCKETS:
                return
            yield Partitioned(f"{size}B", f"{CREDIT_CHUNKS * size}B").plan(layout, itemsize)

    def step_time(self, plan: BucketPlan, layout: Layout, itemsize: int) -> float:
        """Return the seconds from the start of a backward pass to the end of the next forward pass.

        Buckets are transferred sequentially. Among those waiting for credit, the lowest index goes
        first; a bucket whose predecessors are all complete needs no credit.
        """
        backward = self.backward_times(layout).tolist()
        ready = self.ready_times(layout).tolist()
        not_ready = sorted(plan.buckets, key=lambda b: (-b.layers[0], b.index), reverse=True)
        credit = inf if plan.credit is None else plan.credit

        done = set[int]()
        oldest = 0  # the first incomplete bucket
        waiting = list[int]()
        in_flight = deque[tuple[float, int]]()  # (completion time, bucket)
        link_free_at = 0.0
        completed = [0.0] * len(backward)

        while not_ready or in_flight:
            # The next event: a bucket becomes ready, or a transfer ends.
            if not_ready and not (in_flight and in_flight[0][0] < ready[not_ready[-1].layers[0]]):
                now = ready[not_ready[-1].layers[0]]
                heappush(waiting, not_ready.pop().index)
            else:
                now, index = in_flight.popleft()
                done.add(index)
                while oldest in done:
                    oldest += 1
                credit += plan.buckets[index].size * itemsize
                for layer in plan.buckets[index].layers:
                    completed[layer] = max(completed[layer], now)

            # Send while the credit lasts. The oldest bucket may exceed it.
            while waiting:
                nbytes = plan.buckets[waiting[0]].size * itemsize
                if nbytes > credit and waiting[0] != oldest:
                    break
                credit -= nbytes
                link_free_at = max(link_free_at, now) + self.alpha + self.beta * nbytes
                in_flight.append((link_free_at, heappop(waiting)))

        # A layer's forward pass waits for its buckets, and takes half its backward time.
        end = 0.0
        for arrival, seconds in zip(completed, backward, strict=True):
            end = max(end, arrival) + seconds / 2
        return end


@lru_cache(maxsize=8)
def _best(schedule: Planned, layout: Layout, itemsize: int, _: tuple[float, ...]) -> BucketPlan:
    """Return the best plan; the layer times are in the cache key because their file may change."""
    candidates = schedule.candidates(layout, itemsize)
    return min(candidates, key=lambda plan: schedule.step_time(plan, layout, itemsize))
