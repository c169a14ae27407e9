"""The predicted step of each method, from the sizes and times of the layers and the link's costs.

Nothing is fitted, and nothing comes from the library's schedules or its scheduler: the buckets are
derived here again, so that a wrong plan shows as a wrong time.
"""

from math import ceil, inf

from bench.perfmodel.step import PhasedTransfers, predict_step
from bench.perfmodel.workload import ITEMSIZE
from bench.schedules.methods import CREDIT_CHUNKS, Setting
from mpiddl.arrays import Array
from mpiddl.layout import Bucket, BucketPlan
from theory.communication.least_step import min_step_time


def predicted_seconds(method: str, setting: Setting) -> float:
    """Return the time of a step, which the slowest worker determines."""
    network = setting.network
    ports, messages = _phases(method, setting)
    has_priority = method.startswith("ByteScheduler")
    credit = CREDIT_CHUNKS * setting.chunk_bytes if has_priority else inf

    def phase_seconds(nbytes: Array) -> Array:
        return messages * (network.alpha + network.beta * nbytes / setting.workers)

    def host_seconds(nbytes: Array) -> Array:  # half before an exchange, and half after it
        return (setting.host_bucket_seconds + setting.host_byte_seconds * nbytes) / 2

    step = predict_step(
        setting.workload,
        _plan(method, setting),
        PhasedTransfers(phase_seconds, ports, credit, encode=host_seconds, decode=host_seconds),
        priority=has_priority,
        overlap_forward=True,
    )
    return step.seconds


def least_seconds(method: str, setting: Setting) -> float:
    """Return theory's lower bound for any schedule on the architecture of `method`."""
    model = setting.workload
    ports, messages = _phases(method, setting)
    byte_seconds = ports.count(0) * messages / setting.workers * setting.network.beta
    transfers = byte_seconds * ITEMSIZE * model.layer_sizes
    return min_step_time(model.forward.tolist(), model.backward.tolist(), transfers.tolist())


def _phases(method: str, setting: Setting) -> tuple[list[int], int]:
    """Return the port of each phase of an exchange, and how many shards a phase sends."""
    if not method.endswith("-PS"):
        return [0] * (2 * setting.workers - 2), 1
    if setting.dedicated_servers:
        return [0, 1], setting.workers
    return [0, 0], setting.workers - 1


def _plan(method: str, setting: Setting) -> BucketPlan:
    layout = setting.workload.layout
    layers = range(len(layout.sizes))
    if method.startswith("BSP"):
        return BucketPlan.from_groups(layout, [layers])
    if method == "MG-WFBP":
        return BucketPlan.from_groups(layout, _best_groups(setting))

    buckets: list[Bucket] = []
    for layer, size in enumerate(layout.sizes):
        chunks = 1 if method.startswith("WFBP") else ceil(ITEMSIZE * size / setting.chunk_bytes)
        start = layout.span(layer).start
        for chunk in range(chunks):
            span = slice(start + size * chunk // chunks, start + size * (chunk + 1) // chunks)
            buckets.append(Bucket(len(buckets), span, range(layer, layer + 1)))
    return BucketPlan(tuple(buckets))


def _best_groups(setting: Setting) -> list[range]:
    """Return the groups of layers whose last all-reduce ends first, by trying every cut."""
    model = setting.workload
    alpha, beta = setting.ring_costs
    count = len(model.layers)

    # For the layers from each one on: when their last message can end, and their groups.
    best: dict[int, tuple[float, list[range]]] = {count: (0.0, [])}
    for first in reversed(range(count)):
        candidates = []
        for stop, (link_free_at, groups) in best.items():
            seconds = alpha + beta * ITEMSIZE * model.layer_sizes[first:stop].sum()
            end = max(link_free_at, model.ready_times[first]) + seconds
            candidates.append((end, [range(first, stop), *groups]))
        best[first] = min(candidates, key=lambda candidate: candidate[0])
    return best[0][1]
