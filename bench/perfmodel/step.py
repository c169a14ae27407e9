"""Predict the time of a training step in which communication overlaps computation.

A step runs from the start of one backward pass to the start of the next, so it includes the forward
pass that depends on its messages. Gradients become ready last layer first, and a bucket can be sent
once all its gradients are ready. Transfers may be slower during the backward pass, which shares the
buses; a transfer still in flight when that pass ends continues at full speed.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from heapq import heappop, heappush
from math import inf
from typing import Protocol

import numpy as np

from bench.perfmodel.workload import ITEMSIZE, Workload
from mpiddl.arrays import Array
from mpiddl.layout import BucketPlan

CostFunction = Callable[[Array], Array]  # maps sizes in bytes to times in seconds
Interval = tuple[float, float]


class CommunicationModel(Protocol):
    """A communication model: when buckets are transferred, and the cost of compressing them."""

    @property
    def encode(self) -> CostFunction | None:
        """Encoding time as a function of bucket size, or None if there is no encoding."""

    @property
    def decode(self) -> CostFunction | None:
        """Decoding time as a function of bucket size, or None if there is no decoding."""

    def spans(
        self, sizes: Array, ready: Array, backward_end: float, order: Array
    ) -> list[Interval]:
        """Return the start and end time of each bucket's transfer.

        The buckets have `sizes` in bytes and increasing `ready` times, (m,). Of those that wait,
        the one with the lowest `order` is sent first.
        """


@dataclass(frozen=True)
class PhasedTransfers:
    """A communication model in which several buckets are in flight, each in one of its phases.

    Phase i queues for port `ports[i]`, first come, first served. The phases of a ring all use one
    port. With dedicated servers, a push and a pull use the two directions of a link, and overlap.
    """

    phase_cost: CostFunction  # the time of any phase, (m,), or of each, (phases, m)
    ports: Sequence[int]
    credit: float = inf  # the most bytes in flight, unless they are a single bucket
    encode: CostFunction | None = None
    decode: CostFunction | None = None
    busy_cost: CostFunction | None = None  # `phase_cost` during the backward pass, if it differs

    def spans(
        self, sizes: Array, ready: Array, backward_end: float, order: Array
    ) -> list[Interval]:
        """Return when each bucket gets its credit, and when its last phase ends."""
        nbytes = sizes.tolist()
        idle, busy = (
            np.broadcast_to(cost(sizes), (len(self.ports), len(nbytes))).tolist()
            for cost in (self.phase_cost, self.busy_cost or self.phase_cost)
        )
        port_free_at = dict.fromkeys(self.ports, 0.0)
        begins = [0.0] * len(nbytes)
        ends = [0.0] * len(nbytes)

        # Heaps of (time, bucket, its completed phases), and of (priority, bucket).
        events = [(time, bucket, 0) for bucket, time in enumerate(ready.tolist())]
        waiting: list[tuple[int, int]] = []
        in_flight = 0.0

        def queue_phase(bucket: int, phase: int, now: float) -> None:
            port = self.ports[phase]
            begin = max(port_free_at[port], now)
            port_free_at[port] = transfer_end(
                begin, idle[phase][bucket], busy[phase][bucket], backward_end
            )
            heappush(events, (port_free_at[port], bucket, phase + 1))

        while events:
            now, bucket, phases = heappop(events)
            if phases == 0:
                heappush(waiting, (order[bucket], bucket))
            elif phases < len(self.ports):
                queue_phase(bucket, phases, now)
            else:
                ends[bucket] = now
                in_flight -= nbytes[bucket]

            while waiting and (not in_flight or in_flight + nbytes[waiting[0][1]] <= self.credit):
                _, bucket = heappop(waiting)
                begins[bucket] = now
                in_flight += nbytes[bucket]
                queue_phase(bucket, 0, now)
        return list(zip(begins, ends, strict=True))


@dataclass(frozen=True)
class Step:
    """A predicted step."""

    workload: Workload
    compute_seconds: float  # including encoding and decoding
    messages: Sequence[tuple[range, Interval]]  # the layers, start and end of each
    forward_starts: Sequence[float]  # of each layer

    @property
    def seconds(self) -> float:
        """Step time, from the start of one backward pass to the start of the next."""
        return self.forward_starts[-1] + float(self.workload.forward[-1])

    @property
    def exposed_seconds(self) -> float:
        """Communication time that is not overlapped with computation."""
        return self.seconds - self.compute_seconds


def transfer_end(begin: float, idle: float, busy: float, backward_end: float) -> float:
    """Return the end time of a transfer that starts at `begin` and speeds up at `backward_end`.

    The whole transfer would take `busy` seconds at the first rate and `idle` at the second.
    """
    if begin >= backward_end or idle == busy:
        return begin + idle
    if begin + busy <= backward_end:
        return begin + busy
    return backward_end + idle * (1 - (backward_end - begin) / busy)


def predict_step(
    workload: Workload,
    plan: BucketPlan,
    transport: CommunicationModel,
    *,
    priority: bool = False,
    overlap_forward: bool = False,
    after_backward: bool = False,
) -> Step:
    """Predict one step of a worker that sends the buckets of `plan`.

    Buckets are sent in the order they become ready or, with `priority`, earliest layer first. With
    `overlap_forward`, each layer of the next forward pass waits only for its own buckets instead of
    all. With `after_backward`, nothing is sent until the backward pass ends.
    """
    buckets = plan.buckets[::-1]
    sizes = ITEMSIZE * np.array([float(bucket.size) for bucket in buckets])  # in bytes
    first_layers = np.array([bucket.layers.start for bucket in buckets])
    encoding = _seconds(transport.encode, sizes)
    decoding = _seconds(transport.decode, sizes)

    # The backward pass: encoding a bucket delays it and all later ones.
    backward_end = float(workload.ready_times[0] + encoding.sum())
    earliest = backward_end if after_backward else 0.0
    ready = np.maximum(workload.ready_times[first_layers] + encoding.cumsum(), earliest)
    order = first_layers if priority else np.arange(len(sizes))
    spans = transport.spans(sizes, ready, backward_end, order)

    # The forward pass: a layer waits until its messages have arrived and are decoded.
    arrivals: list[list[Interval]] = [[] for _ in workload.layers] if overlap_forward else [[]]
    for bucket, (_, end), seconds in zip(buckets, spans, decoding.tolist(), strict=True):
        arrivals[bucket.layers.start if overlap_forward else 0].append((end, seconds))
    return Step(
        workload=workload,
        compute_seconds=float(workload.seconds + encoding.sum() + decoding.sum()),
        messages=[(bucket.layers, span) for bucket, span in zip(buckets, spans, strict=True)],
        forward_starts=_forward_starts(workload.forward, arrivals, backward_end),
    )


def _seconds(cost: CostFunction | None, sizes: Array) -> Array:
    return np.zeros(len(sizes)) if cost is None else cost(sizes)


def _forward_starts(
    forward: Array, arrivals: Sequence[Sequence[Interval]], now: float
) -> list[float]:
    """Return each layer's start time, given the arrival and decoding times of its messages.

    The layers beyond `arrivals` wait for no message.
    """
    starts = []
    for seconds, messages in zip(forward[: len(arrivals)].tolist(), arrivals, strict=True):
        for end, decoding in sorted(messages):
            now = max(now, end) + decoding
        starts.append(now)
        now += seconds
    later_starts = np.append(now, forward[len(arrivals) :]).cumsum()[:-1]
    return [*starts, *later_starts.tolist()]
