"""The priority scheduler: it limits the bytes in flight, and sends the earliest layers first.

Source  Peng et al., "A generic communication scheduler for distributed DNN training acceleration"
        (ByteScheduler), SOSP 2019;  Jayarajan et al., "Priority-based parameter propagation for
        distributed DNN training" (P3), MLSys 2019.  arXiv:1905.03960
Paper   send the ready bucket of the earliest layer while at most `limit` bytes are in flight,
        because the next forward pass needs the earliest layers first
Idea    A synchronous exchange needs every worker. If workers of different speeds choose alone, they
        spend their credit on different buckets, and the link stays idle. So they follow a shared
        order: the one that the paper's rule gives at the slowest worker's times. These are
        medians over three earlier rounds, so one odd round does not spoil the order. Workers
        choose alone in the first round, and if `share_order` was not called.
Safety  In a shared order, every worker starts the first incomplete bucket before any later one.
        Without one, a bucket whose predecessors are all complete needs no credit. Either way there
        is an incomplete bucket that every worker starts once its gradient is ready. Gradients never
        wait for buckets of their own round, so that bucket completes.
Cost    At most `limit` bytes plus one bucket are in flight. To renew the order, each worker
        exchanges one uncounted message with rank 0, after rounds 1, 2, 4, 8, 16 and every 32nd.
Differs from the paper: no master announces each all-reduce, which would cost a message for every
bucket. Bytes are counted before compression.
"""

from collections import deque
from collections.abc import Generator, Sequence
from heapq import heappop, heappush
from math import inf
from typing import ClassVar

import numpy as np

from mpiddl.arrays import Array
from mpiddl.comm import Communicator, Request
from mpiddl.comm.engine import Engine, Task, Wait
from mpiddl.replica import BucketState, Exchange

# Rounds between two renewals of the order. Its divisors also renew, as early times are untypical.
RENEWAL_PERIOD = 32
MEDIAN_ROUNDS = 3  # the fewest whose median ignores an odd one, such as an epoch's last batch
TAG = 9  # on the uncounted communicator; those of the buckets belong to their exchanges
READY, STARTED, COMPLETED = range(3)  # the events of a bucket in a round


class CreditScheduler:
    """Priority scheduler that limits the bytes one rank has in flight.

    `count` is the number of buckets; each is sent once per round and completes before the next
    round's sends.
    """

    def __init__(self, engine: Engine, limit: int, count: int) -> None:
        self.engine = engine
        self.limit = limit
        self.count = count
        self.in_flight = 0
        self.ready: list[tuple[int, int, Request]] = []  # heap of (priority, bytes, start request)
        self.completed: set[int] = set()  # buckets completed in this round
        self.first_incomplete = 0

        self.started: list[int] = []  # the buckets of this round, in order
        self._shared: _SharedOrder | None = None
        self._open_round: int | None = None  # whose buckets follow the shared order now
        self._order: list[int] | None = None  # that of all workers, once there is one
        self._positions: dict[int, int] = {}  # of each bucket in it

    def wrap(self, bucket: BucketState) -> Exchange:
        """Wrap the exchange of `bucket` so that its pushes wait for credit."""
        return _CreditLimited(self, bucket)

    def share_order(self, comm: Communicator, worker_rounds: Sequence[int]) -> None:
        """Follow one order on all workers, each of which must send all of its `worker_rounds`."""
        self._shared = _SharedOrder(comm, worker_rounds, self.limit, self.count)

    def transfer(self, index: int, nbytes: int, clock: int, send: Task[None]) -> Task[None]:
        """Run `send`, the exchange of bucket `index` in round `clock`, when it is its turn."""
        if self._shared is not None:  # a problem may finish one layer before it reads another
            yield lambda: self._open_round in (None, clock)
            self._open_round = clock

        self._record(READY, index, nbytes)
        yield self.acquire(index, nbytes)

        self._record(STARTED, index, nbytes)
        yield from send

        self._record(COMPLETED, index, nbytes)
        self.release(index, nbytes)

        is_round_complete = not self.completed
        if is_round_complete and self._shared is not None:
            self._order = yield from self._shared.after_round(clock)
            self._positions = {bucket: at for at, bucket in enumerate(self._order or ())}
            self._open_round = None

    def acquire(self, index: int, nbytes: int) -> Request:
        """Return a request that completes when bucket `index` may be sent."""
        granted = Request(f"credit for bucket {index}")
        heappush(self.ready, (self._positions.get(index, index), nbytes, granted))
        self._start_waiting()
        return granted

    def release(self, index: int, nbytes: int) -> None:
        """Release the credit of the completed bucket `index` and start waiting buckets."""
        self.in_flight -= nbytes
        self.completed.add(index)
        while self.first_incomplete in self.completed:
            self.first_incomplete += 1
        if self.first_incomplete == self.count:
            self.first_incomplete = 0
            self.started = []
            self.completed.clear()
        self._start_waiting()

    def _record(self, event: int, index: int, nbytes: int) -> None:
        if self._shared is not None:
            self._shared.record(event, index, nbytes)

    def _start_waiting(self) -> None:
        """Start the waiting buckets in order, as far as the credit allows."""
        while self.ready:
            position, nbytes, granted = self.ready[0]
            index = position if self._order is None else self._order[position]
            needs_credit = index != self.first_incomplete
            if self._order is not None:
                if position != len(self.started):
                    return  # the next bucket of the shared order is not ready
                needs_credit &= self.in_flight > 0
            if needs_credit and self.in_flight + nbytes > self.limit:
                return

            heappop(self.ready)
            self.in_flight += nbytes
            self.started.append(index)
            granted.finish()


class _SharedOrder:
    """One worker's times of the latest rounds, and the order on which the workers last agreed."""

    def __init__(
        self, comm: Communicator, worker_rounds: Sequence[int], limit: int, count: int
    ) -> None:
        self._comm = comm.uncounted()
        self._workers = len(worker_rounds)
        self._common_rounds = min(worker_rounds)
        self._lone_worker = CreditScheduler(Engine(), limit, count)  # for replays
        self._rounds_timed = 0
        self._times = np.zeros((3, count))  # of the current round, by event and bucket
        self._recent_times: deque[Array] = deque(maxlen=MEDIAN_ROUNDS)
        self._nbytes: dict[int, int] = {}  # by bucket, in the order of the backward pass
        self._order: list[int] | None = None

    def record(self, event: int, index: int, nbytes: int) -> None:
        """Note that `event` has just happened to bucket `index`."""
        self._times[event, index] = self._comm.now()
        self._nbytes[index] = nbytes

    def after_round(self, clock: int) -> Task[list[int] | None]:
        """Return the order of the next round, if there is one; collective."""
        # The workers' clocks differ, but the round has just ended for all of them.
        self._recent_times.append(self._times - self._comm.now())

        self._rounds_timed += 1
        rounds = self._rounds_timed
        is_due = RENEWAL_PERIOD % rounds == 0 or rounds % RENEWAL_PERIOD == 0
        if is_due and clock < self._common_rounds:
            self._order = yield from self._renew()
        return self._order

    def _renew(self) -> Task[list[int]]:
        times = np.array(self._recent_times)  # by round, event and bucket
        if len(times) < MEDIAN_ROUNDS:  # too few to outvote the first round, which is untypical
            times = times[-1:]

        comm = self._comm
        order = np.empty(len(self._nbytes), np.int64)
        if comm.rank != 0:
            yield [comm.isend(times.reshape(-1), 0, TAG), comm.irecv(order, 0, TAG)]
            return list(order.tolist())

        # An event has happened once it has on the last worker.
        others = range(1, self._workers)
        received = np.empty_like(times)
        for worker in others:
            yield comm.irecv(received.reshape(-1), worker, TAG)
            np.maximum(times, received, out=times)

        ready, shares = _median_round(times)
        order[:] = _replay(ready.tolist(), shares.tolist(), self._nbytes, self._lone_worker)
        yield [comm.isend(order, worker, TAG) for worker in others]
        return list(order.tolist())


def _median_round(times: Array) -> tuple[Array, Array]:
    """Return each bucket's median ready time and link share in `times` (rounds, 3, buckets)."""
    ready = [events[READY] - events[READY].min() for events in times]
    shares = [_link_shares(events[STARTED], events[COMPLETED]) for events in times]
    return np.median(ready, axis=0), np.median(shares, axis=0)


def _link_shares(starts: Array, ends: Array) -> Array:
    """Return each transfer's seconds on a link that those in flight share equally, (buckets,)."""
    events = np.unique([starts, ends])
    started = np.searchsorted(np.sort(starts), events[:-1], side="right")
    ended = np.searchsorted(np.sort(ends), events[:-1], side="right")
    share_so_far = np.append(0.0, np.cumsum(np.diff(events) / np.maximum(started - ended, 1)))
    return np.interp(ends, events, share_so_far) - np.interp(starts, events, share_so_far)


def _replay(
    ready: list[float], shares: list[float], nbytes: dict[int, int], scheduler: CreditScheduler
) -> list[int]:
    """Return the order that `scheduler` chooses alone, if its transfers shared the link equally.

    Bucket i is ready at time `ready[i]` and needs `shares[i]` seconds of the link. This inverts
    `_link_shares`, so a round in which all workers chose alike keeps its order.
    """
    not_ready = sorted(nbytes, key=ready.__getitem__)[::-1]  # ties keep the order of `nbytes`
    order: list[int] = []
    in_flight: list[tuple[float, int]] = []  # heap of (`share_so_far` at its end, bucket)
    share_so_far = 0.0  # of a transfer that is always in flight
    now = min(ready)

    while not_ready or in_flight:
        # The next event: a bucket becomes ready, or a transfer ends.
        next_ready = ready[not_ready[-1]] if not_ready else inf
        next_end = now + (in_flight[0][0] - share_so_far) * len(in_flight) if in_flight else inf
        if next_ready <= next_end:
            share_so_far += (next_ready - now) / max(len(in_flight), 1)
            now = next_ready
            index = not_ready.pop()
            scheduler.acquire(index, nbytes[index])
        else:
            now = next_end
            share_so_far, index = heappop(in_flight)
            scheduler.release(index, nbytes[index])

        for index in scheduler.started[len(order) :]:
            order.append(index)
            heappush(in_flight, (share_so_far + shares[index], index))
    return order


class _CreditLimited(Exchange):
    """A bucket's exchange, whose pushes wait for credit. All else is passed through."""

    transient: ClassVar[tuple[str, ...]] = ("credit",)

    def __init__(self, credit: CreditScheduler, bucket: BucketState) -> None:
        self.credit = credit
        self.exchange = bucket.exchange
        self.index = bucket.index
        self.nbytes = int(bucket.x.nbytes)
        self.pulls_early = bucket.exchange.pulls_early
        self.transfer: Request = Request(done=True)

    def push(self, clock: int, is_finite: bool, /) -> None:
        task = self.credit.transfer(self.index, self.nbytes, clock, self._send(clock, is_finite))
        self.transfer = self.credit.engine.start(task, f"bucket {self.index} of round {clock}")

    def _send(self, clock: int, is_finite: bool) -> Task[None]:
        self.exchange.push(clock, is_finite)
        yield from self.exchange.wait_for_push()

    def is_round_closed(self, clock: int) -> bool:
        return self.exchange.is_round_closed(clock)

    def pull(self, through_round: int, /) -> Generator[Wait]:
        yield self.transfer
        yield from self.exchange.pull(through_round)

    def flush(self) -> Generator[Wait]:
        yield from self.exchange.flush()

    def limits_changed(self) -> None:
        self.exchange.limits_changed()

    def drain(self) -> Generator[Wait]:
        yield from self.exchange.drain()

    def restart(self) -> None:
        self.exchange.restart()

    def close(self) -> Generator[Wait]:
        yield from self.exchange.close()
