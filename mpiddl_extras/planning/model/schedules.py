"""The schedules that `advise` tries, and the time of an exchange under each.

The buckets are those that the library makes from the schedule's text. They do not depend on the
link, so a faster link never gives a longer step.
"""

from collections.abc import Callable
from functools import lru_cache, partial
from math import log2
from operator import mul

import numpy as np

from bench.perfmodel.step import CommunicationModel, CostFunction, PhasedTransfers, predict_step
from bench.perfmodel.workload import ITEMSIZE, Workload
from mpiddl.arrays import Array
from mpiddl.compression.after import without_delay
from mpiddl.compression.channels import parse_channel
from mpiddl.compression.low_rank import LowRankCompressor
from mpiddl.layout import BucketPlan, Layout
from mpiddl.schedule import schedules
from mpiddl.schedule.sizes import normalized_size
from mpiddl_extras.planning.model.collectives import PipelinedCost
from mpiddl_extras.planning.model.transfers import PreemptiveTransfers, SerialTransfers

type Weights = Array | float  # one for each bucket, or for all

DEFAULT_SCHEDULE = "fused:25MB"  # of `launch`, and of PyTorch's DDP
SPLIT = ",split=yes"
BUCKET_COUNTS = (6, 48)  # roughly: few for costly messages, and many for the most overlap
CHUNKS = 128  # roughly, under priority; this gives BERT-Base the 4 MB of ByteScheduler
CREDIT_CHUNKS = 4  # as ByteScheduler in the quantitative survey
# A larger model is timed without splitting its layers into 25 MB, which would take too long.
MAX_SPLIT_BYTES = 1e10


def candidate_schedules(workload: Workload, split: bool) -> list[str]:
    """Return the schedules without priority; `split` cuts large layers, to fill a pipeline."""
    suffix = SPLIT if split else ""
    fused = (f"fused:{_round_size(workload.bytes / count)}{suffix}" for count in BUCKET_COUNTS)
    return [DEFAULT_SCHEDULE, "whole", *dict.fromkeys(fused)]


def priority_schedule(workload: Workload) -> str:
    """Return the schedule that sends chunks of the first layers first."""
    chunk = workload.bytes / CHUNKS
    return f"partitioned:{_round_size(chunk)},credit={_round_size(CREDIT_CHUNKS * chunk)}"


def has_priority(schedule: str) -> bool:
    """Return whether `schedule` sends the first layers first."""
    return schedule.startswith("partitioned")


def bucket_count(workload: Workload, schedule: str) -> int:
    """Return the number of buckets that `schedule` makes."""
    plan, _ = _plan(workload.layout, schedule)
    return len(plan.buckets)


def _round_size(nbytes: float) -> str:
    """Return the nearest power of two in its largest unit, such as 4MB."""
    return normalized_size(f"{2 ** round(log2(max(nbytes, ITEMSIZE))):.1f}B")


def exchange_times(
    workload: Workload,
    schedule: str,
    *,
    idle_cost: CostFunction,
    busy_cost: CostFunction,
    channel: str,
    encoding: float,
    decoding: float,
) -> tuple[float, float]:
    """Return the seconds of a BSP step in which messages travel, and those not overlapped.

    `encoding` and `decoding` are the seconds that `channel` takes for the whole gradient.
    """
    plan, sizes = _plan(workload.layout, schedule)
    weights, deferred_weights = _payload_weights(workload.layout, schedule, channel)
    priority = has_priority(schedule)

    transfers: Callable[..., CommunicationModel]
    if priority:
        transfers = partial(
            PreemptiveTransfers, _bottleneck(idle_cost), _bottleneck(busy_cost), plan.credit or 0
        )
    elif isinstance(idle_cost, PipelinedCost) and isinstance(busy_cost, PipelinedCost):
        transfers = partial(
            PhasedTransfers,
            phase_cost=idle_cost.by_stage,
            busy_cost=busy_cost.by_stage,
            ports=range(len(idle_cost.stages)),
        )
    else:
        transfers = partial(
            SerialTransfers,
            idle_cost=lambda sizes: idle_cost(weights * sizes),
            busy_cost=lambda sizes: busy_cost(weights * sizes),
        )
    transport = transfers(
        encode=partial(mul, encoding / workload.bytes),
        decode=partial(mul, decoding / workload.bytes),
    )
    step = predict_step(workload, plan, transport, priority=priority, overlap_forward=priority)

    if isinstance(transport, SerialTransfers):
        sending = sum(end - begin for _, (begin, end) in step.messages)
    else:  # the messages overlap each other
        sending = float(_bottleneck(idle_cost)(sizes).sum())

    # A compressor's second collective starts when the update is needed, so nothing hides it.
    deferred_sizes = deferred_weights * sizes
    deferred = float(idle_cost(deferred_sizes[deferred_sizes > 0]).sum())
    return sending + deferred, step.exposed_seconds + deferred


def _bottleneck(cost: CostFunction) -> CostFunction:
    return cost.bottleneck if isinstance(cost, PipelinedCost) else cost


@lru_cache(16)
def _plan(layout: Layout, schedule: str) -> tuple[BucketPlan, Array]:
    """Return the buckets of `schedule`, and their bytes, last bucket first."""
    if schedule == DEFAULT_SCHEDULE + SPLIT and ITEMSIZE * layout.size > MAX_SPLIT_BYTES:
        schedule = DEFAULT_SCHEDULE
    plan = schedules.parse(schedule).plan(layout, ITEMSIZE)
    return plan, ITEMSIZE * np.array([float(bucket.size) for bucket in plan.buckets[::-1]])


@lru_cache(64)
def _payload_weights(layout: Layout, schedule: str, channel: str) -> tuple[Weights, Weights]:
    """Return the payload per entry of the first and the second collective, over the model's mean.

    A low-rank compressor shrinks some layers more than others, so it has weights for each bucket,
    last bucket first.
    """
    compressor = without_delay(parse_channel(channel).compressor)
    if not isinstance(compressor, LowRankCompressor):
        return (1.0, 0.0) if compressor.single_phase else (0.5, 0.5)

    payloads = []
    plan, _ = _plan(layout, schedule)
    buckets = plan.buckets[::-1]
    for bucket in buckets:
        shaped = compressor.for_shapes(layout.layer_shapes(bucket.span))
        total = shaped.wire_format(bucket.size, np.dtype(np.float32)).nbytes
        second = ITEMSIZE * shaped.rank * sum(layer.columns for layer in shaped.layers(bucket.size))
        payloads.append((total - second, second))

    entries = np.array([max(bucket.size, 1) for bucket in buckets])
    weights = np.transpose(payloads) / entries / (np.sum(payloads) / layout.size)
    return weights[0], weights[1]
