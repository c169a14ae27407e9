"""Enumerate the candidate methods and predict their step times.

Every GPU compresses its whole gradient. Parameter servers run on dedicated machines or on the
worker nodes. They and gossip are timed as if a node first summed its GPUs' gradients, as in BytePS.
schedules.py predicts a BSP step, and the other synchronization modes are derived from its parts.

H is the number of local steps per round, and s the staleness bound.

Notation C computation | K encoding and decoding | M total communication | E exposed communication
        | W waiting for stragglers (see waiting.py)

| sync      | all-reduce                      | parameter server | gossip                          |
|-----------|---------------------------------|------------------|---------------------------------|
| `bsp`     | C + W + K + E                   | the same         | W for neighbours only           |
| `local:H` | C + W_H + (K + E) / H           | the same         | the same                        |
| `ssp:s`   | max(C + W_s + K, M): overlaps   | C + W_s + K + E: | max(C + W_s + K, M): uses the   |
|           | with the next step              | immediate reply  | latest models received          |
| `asp`     | C + K + 2 M: a late worker waits| C + K + E        | max(C + K, M)                   |
|           | for this round and the next     |                  |                                 |

Dedicated servers overlap the replies for one bucket with the pushes of the next.

Payloads that cannot be summed are all-gathered or, on more than two workers, averaged by shards
(`reduce=scatter`). Both forms are ranked: shards need fewer bytes but more messages. With several
GPUs per node, both are also ranked in groups (`group=G`), where one leader sends for each node.

Compression times are multiples of a memory copy of the vector, measured on one core by
`make compressors`. Error feedback costs two more copies, to add and to update the residual. The
compressors that `launch --variant auto` weighs have the times of its ladder.
"""

import re
from collections.abc import Collection, Iterator
from dataclasses import dataclass, replace
from functools import cached_property, lru_cache, partial
from math import inf, isclose, isqrt
from typing import Any

import numpy as np

from bench.perfmodel.cluster import Cluster
from bench.perfmodel.step import CostFunction
from bench.perfmodel.workload import ITEMSIZE, Workload
from mpiddl.arrays import Purpose, random_stream
from mpiddl.compression import MessageKey, Unbiased
from mpiddl.compression.after import without_delay
from mpiddl.compression.channels import parse_channel
from mpiddl.layout import Layout
from mpiddl.stragglers import Constant, StragglerModel
from mpiddl_extras.ladder import RUNGS
from mpiddl_extras.planning.model.collectives import (
    AffineCost,
    PipelinedCost,
    allgather_cost,
    allreduce_costs,
    auto_cost,
    gossip_cost,
    grouped_cost,
    intra_node_cost,
    leaders_of,
    scatter_cost,
    server_cost,
    two_level_stages,
)
from mpiddl_extras.planning.model.schedules import (
    bucket_count,
    candidate_schedules,
    exchange_times,
    has_priority,
    priority_schedule,
)
from mpiddl_extras.planning.model.waiting import (
    asp_step_time,
    bsp_step_time,
    gossip_step_time,
    ssp_step_time,
)

CODEC_COSTS = {  # encoding and decoding time, in memory copies
    "ef+int8": (RUNGS["int8"].encode, RUNGS["int8"].decode),
    "natural": (13.0, 3.8),
    "ef+sign": (3.9, 0.9),
    "ef+topk:0.01": (8.3, 2.8),
    "ef+scalecom:0.01": (7.3, 2.4),
    "ef+powersgd:4": (RUNGS["powersgd"].encode, 2 * RUNGS["powersgd"].decode),  # two factors
}
# The calls that compress a bucket take about 0.5 ms however small it is, like a copy of this size.
# That was measured on two ranks of one CPU host, where it ranged from 0.1 to 1.8 ms.
BUCKET_OVERHEAD_BYTES = 5e6
AUTO = "allreduce:auto"
SCATTER = "allreduce:reduce=scatter"
ENTRIES = 2**16  # length of the Gaussian vector used to estimate compression error


@dataclass(frozen=True)
class CompressorCost:
    """The size and time costs of a compressor, including any error feedback."""

    text: str  # the channel in variant syntax
    ratio: float = 1.0  # compressed size / original size
    summable: bool = True  # whether all-reduce can sum the messages; otherwise they are gathered
    encode: float = 0.0  # time, in memory copies of the vector
    decode: float = 0.0

    @property
    def joint(self) -> bool:
        """Whether the workers compress jointly, which requires synchronous rounds."""
        return self.summable and self.text != "identity"

    @property
    def gossip_channel(self) -> str:
        """The channel for gossip, which compresses differences so that workers reach consensus."""
        plain = self.text.removeprefix("ef+")
        return plain if plain == "identity" else f"diff+{plain}"

    @cached_property
    def error(self) -> float:
        """The compression error |C(x) - x|^2 / |x|^2 for a Gaussian vector x."""
        compressor: Any = parse_channel(self.text).compressor
        side = isqrt(ENTRIES)
        compressor = compressor.for_shapes(((side, side),))
        x = random_stream(0, Purpose.COMPRESSION).standard_normal(ENTRIES, dtype=np.float32)
        payload = np.zeros(compressor.wire_format(x.size, x.dtype).nbytes, np.uint8)
        out = np.empty_like(x)
        key = MessageKey(0, 0, 0)
        compressor.decode(payload[: compressor.encode(x, payload, key)], out, key)
        return float(((out - x) ** 2).sum() / (x**2).sum())

    @property
    def unbiased(self) -> bool:
        """Whether the compressor is unbiased, and so needs no error feedback."""
        return isinstance(parse_channel(self.text).compressor.error_bound(ENTRIES), Unbiased)


IDENTITY = CompressorCost("identity")


def candidate_compressors(layout: Layout) -> list[CompressorCost]:
    """Return the candidate compressors for `layout`, starting with the identity."""
    others = (compressor_cost(text, layout, *copies) for text, copies in CODEC_COSTS.items())
    return [IDENTITY, *others]


@lru_cache(32)
def compressor_cost(text: str, layout: Layout, encode: float, decode: float) -> CompressorCost:
    """Return the costs of the channel `text` on `layout`, given its times in memory copies."""
    compressor = without_delay(parse_channel(text).compressor)
    wire = compressor.for_shapes(layout.shapes).wire_format(layout.size, np.dtype(np.float32))
    ratio = wire.nbytes / (ITEMSIZE * layout.size)
    return CompressorCost(text, ratio, compressor.allreducible, encode, decode)


@dataclass(frozen=True)
class ExchangeCost:
    """The costs of an architecture combined with a compressor."""

    architecture_name: str  # without parameters
    text: str  # the architecture in variant syntax
    channel: str
    idle_cost: CostFunction  # communication time by vector size, with idle GPUs
    busy_cost: CostFunction  # the same with computing GPUs
    payloads: int = 1  # that each worker decodes
    servers: int = 0  # dedicated machines
    neighbour_offsets: tuple[int, ...] = ()  # of the ranks that a node waits for; () for all
    group: int = 1  # the workers that average exactly, before one of them compresses


def exchanges(
    cluster: Cluster, compressor: CompressorCost, nbytes: int = 0
) -> Iterator[ExchangeCost]:
    """Yield each architecture that supports `compressor`.

    With `nbytes`, leave out the all-reduces that do not beat `auto` on vectors up to that size.
    """
    nodes = cluster.nodes
    idle = _architecture_costs(cluster, compressor)
    busy_cluster = replace(cluster, gpus_busy=True)
    busy = _architecture_costs(busy_cluster, compressor) if cluster.bus else idle

    def beats_auto(text: str) -> bool:
        sizes = np.array([0.0, nbytes])
        return any((costs[text](sizes) < costs[AUTO](sizes)).any() for costs in (idle, busy))

    for text, cost in idle.items():
        name = text.partition(":")[0]
        rivals_auto = name == "allreduce" and text != AUTO and AUTO in idle
        if nbytes and rivals_auto and not beats_auto(text):
            continue

        offsets = _gossip_offsets(nodes).get(text, ())
        if text == SCATTER:
            payloads = 2  # one shard from every worker, in each of the two phases
        elif offsets:
            payloads = len(offsets)
        elif name == "allreduce" and not compressor.summable:
            payloads = cluster.workers  # an all-gather
        else:
            payloads = 1

        channel = compressor.gossip_channel if offsets else compressor.text
        servers = nodes if "servers" in text else 0
        spec = f"{text},gamma=0.2" if offsets and compressor != IDENTITY else text
        yield ExchangeCost(
            architecture_name=name,
            text=spec,
            channel=channel,
            idle_cost=cost,
            busy_cost=busy[text],
            payloads=payloads,
            servers=servers,
            neighbour_offsets=offsets,
        )

    if nodes > 1 and cluster.gpus > 1 and not compressor.summable:
        yield from _grouped_exchanges(cluster, compressor)


def _grouped_exchanges(cluster: Cluster, compressor: CompressorCost) -> Iterator[ExchangeCost]:
    """Yield the all-reduces in which each node is a group, and only its leader compresses."""
    busy_cluster = replace(cluster, gpus_busy=True)

    for exchange in exchanges(leaders_of(cluster), compressor):
        if exchange.architecture_name == "allreduce":
            yield replace(
                exchange,
                text=_with_option(exchange.text, f"group={cluster.gpus}"),
                idle_cost=grouped_cost(cluster, exchange.idle_cost),
                busy_cost=grouped_cost(busy_cluster, exchange.busy_cost),
                group=cluster.gpus,
            )


def _with_option(architecture: str, option: str) -> str:
    """Return the text of `architecture` with one more option."""
    return f"{architecture}{',' if ':' in architecture else ':'}{option}"


def _architecture_costs(cluster: Cluster, compressor: CompressorCost) -> dict[str, CostFunction]:
    """Return the time of an exchange by vector size, for each architecture in variant syntax."""
    intra_node = intra_node_cost(cluster)
    ratio = compressor.ratio
    nodes = cluster.nodes
    if compressor.summable:
        algorithms = allreduce_costs(cluster)
        # On other node counts `auto` differs between MPI and the simulator, so the ring is named.
        if nodes.bit_count() == 1 or compressor.joint:
            algorithms = {"auto": auto_cost(cluster)} | algorithms
        costs = {
            f"allreduce:{name}": _summed(cost, compressor) for name, cost in algorithms.items()
        }
        if nodes > 1 and cluster.gpus > 1 and not compressor.joint:
            for name in algorithms.keys() - {"ring"}:  # the flat ring has one level
                stages = two_level_stages(cluster, algorithms[name]).stages
                summed = tuple(_summed(stage, compressor) for stage in stages)
                costs[f"allreduce:{name}"] = PipelinedCost(summed)
    else:
        would_warn = ratio * cluster.workers > 2
        gather = "allreduce:reduce=gather" if would_warn else "allreduce"
        costs = {gather: allgather_cost(cluster).compressed(ratio)}
        if cluster.workers > 2:
            costs[SCATTER] = scatter_cost(cluster).compressed(ratio)
    if nodes == 1 or compressor.joint:
        return costs

    # The replies of servers are uncompressed models.
    costs["ps"] = intra_node + server_cost(cluster, 0).compressed((1 + ratio) / 2)
    push_and_pull = server_cost(cluster, nodes)
    pull = AffineCost(push_and_pull.latency / 2, push_and_pull.per_byte / 2)
    costs[f"ps:servers={nodes}"] = PipelinedCost((intra_node, pull.compressed(ratio), pull))

    # A worker starts one exchange and serves one: two requests, two replies.
    if compressor == IDENTITY:
        message = gossip_cost(cluster, 1)
        costs["pairwise:complete"] = intra_node + message + message + message + message
    for graph, offsets in _gossip_offsets(nodes).items():
        costs[graph] = intra_node + gossip_cost(cluster, len(offsets)).compressed(ratio)
    return costs


def _summed(allreduce: CostFunction, compressor: CompressorCost) -> CostFunction:
    """Return the cost of one all-reduce of payloads, by the size of the uncompressed vector."""
    return lambda size: allreduce(compressor.ratio * size)


def _gossip_offsets(nodes: int) -> dict[str, tuple[int, ...]]:
    powers = tuple(2**bit for bit in range((nodes - 1).bit_length()))
    return {"gossip:ring": (1, nodes - 1), "gossip:exponential": powers}


Candidate = tuple[str, str]  # architecture name without parameters, and channel

ROUGH_ERROR = 0.15  # the other step times are tested against the simulator to this tolerance
FOLDING_ALLREDUCES = ("halving_doubling", "recursive_doubling", "hierarchical")  # to 2^k nodes
PERIODS = (4, 16)
STALENESS = {"allreduce": 1, "ps": 3, "gossip": 3}


@dataclass(frozen=True)
class Scenario:
    """A workload, a cluster, the candidate compressors and a straggler model."""

    workload: Workload
    cluster: Cluster
    compressors: tuple[CompressorCost, ...]
    stragglers: StragglerModel
    advisable_only: bool = False  # saves the time of methods that are never recommended


@dataclass(frozen=True)
class Method:
    """A variant without its optimizer, and its predicted times in seconds per step."""

    sync: str
    architecture: str
    channel: str
    schedule: str
    architecture_name: str  # without parameters
    compressor: CompressorCost
    seconds: float  # averaged over a communication round
    encoding: float  # this and the next two count whether or not they overlap computation
    sending: float
    decoding: float
    waiting: float  # idle, for messages or stragglers
    servers: int  # dedicated machines
    recipe: str = ""  # the name of a rung, which stands for its variant and outer optimizer
    measured_steps: float = inf  # of a rung, relative to plain SGD
    rough: bool = False  # whether the library's step may differ by more than `ROUGH_ERROR`
    group: int = 1  # the workers that average exactly, before one of them compresses
    rung: str = ""  # the name under which `launch --variant` runs it, if it is a rung

    @property
    def has_priority(self) -> bool:
        """Whether its time needs an early forward pass, which only `run` and `simulate` have."""
        return has_priority(self.schedule)

    @property
    def is_advisable(self) -> bool:
        """Whether its time holds under every interface, without further machines."""
        return not (self.rough or self.has_priority or self.servers)

    @property
    def relative_steps(self) -> float:
        """The steps to a loss, relative to plain SGD; inf if they are unknown."""
        return 1.0 if self.matches_sgd else self.measured_steps

    @property
    def text(self) -> str:
        """The variant string, without an optimizer."""
        return f"{self.sync} / {self.architecture} / {self.channel} / {self.schedule}"

    @property
    def short_name(self) -> str:
        """The variant string without the schedule and the all-reduce algorithm, or a recipe."""
        architecture = self.architecture
        if self.compressor.summable:  # otherwise `auto` selects the form, and not just an algorithm
            architecture = re.sub(r"^allreduce:[^=,]+(,|$)", "allreduce:", architecture)
        parts = self.sync, architecture.rstrip(":"), self.channel
        return self.recipe or " / ".join(parts).removesuffix(" / identity")

    @property
    def uses_scatter(self) -> bool:
        """Whether the mean is computed by shards and compressed a second time."""
        return self.architecture.startswith(SCATTER)

    @property
    def period(self) -> int:
        """Steps per communication round."""
        mode, _, number = self.sync.partition(":")
        return int(number) if mode == "local" else 1

    @property
    def matches_sgd(self) -> bool:
        """Whether the method produces the iterates of plain SGD."""
        centralized = self.architecture_name in ("allreduce", "ps")
        return self.sync == "bsp" and centralized and self.compressor == IDENTITY


def methods(setting: Scenario, only: Collection[Candidate] | None = None) -> Iterator[Method]:
    """Yield all methods, or `only` those with the given architectures and compressors."""
    cluster = setting.cluster
    nbytes = setting.workload.bytes if setting.advisable_only else 0
    for compressor in setting.compressors if cluster.workers > 1 else (IDENTITY,):
        for exchange in exchanges(cluster, compressor, nbytes):
            if only is None or (exchange.architecture_name, compressor.text) in only:
                for schedule in _schedules(setting, exchange):
                    yield from predict_methods(setting, exchange, compressor, schedule)


def _schedules(setting: Scenario, exchange: ExchangeCost) -> list[str]:
    """Return the schedules to try; priority only for plain SGD."""
    texts = candidate_schedules(setting.workload, split=exchange.servers > 0)
    if setting.advisable_only:
        precise = [text for text in texts if not _is_rough(setting, exchange, "bsp", text)]
        return [] if exchange.servers else precise
    if exchange.channel == IDENTITY.text and exchange.architecture_name in ("allreduce", "ps"):
        texts.append(priority_schedule(setting.workload))
    return texts


def predict_methods(
    setting: Scenario,
    exchange: ExchangeCost,
    compressor: CompressorCost,
    schedule: str,
    periods: Collection[int] = PERIODS,
) -> Iterator[Method]:
    """Yield a method for each synchronization mode, BSP first. Every step time comes from here."""
    workload = setting.workload
    cluster = setting.cluster

    copy_seconds = cluster.link.gamma * workload.bytes
    encoding = compressor.encode * copy_seconds
    decoding = exchange.payloads * compressor.decode * copy_seconds
    if exchange.text.startswith(SCATTER):
        encoding *= 1 + exchange.group / cluster.workers  # the mean of the own shard
    if compressor.encode:
        encoding += cluster.link.gamma * BUCKET_OVERHEAD_BYTES * bucket_count(workload, schedule)

    times_of = partial(
        exchange_times,
        schedule=schedule,
        idle_cost=exchange.idle_cost,
        busy_cost=exchange.busy_cost,
        channel=compressor.text,
        encoding=encoding,
        decoding=decoding,
    )
    codec_time = encoding + decoding

    # A synchronous exchange overlaps the slowest worker's backward pass; a stale one, its own.
    slowest = _slowest_workload(workload, setting.stragglers, cluster.workers)
    sending, exposed = times_of(slowest)
    times = list(_synchronous_times(setting, exchange, codec_time + exposed, periods))
    if has_priority(schedule):
        times = times[:1]
    elif not (compressor.joint or setting.advisable_only):
        own_times = (sending, exposed) if slowest is workload else times_of(workload)
        times += _stale_times(setting, exchange, codec_time, *own_times)

    for sync, period, seconds in times:
        architecture = exchange.text
        if sync == "asp" and exchange.architecture_name == "allreduce":
            if exchange.group > 1:  # a group waits for all its members, so it has no quorum
                continue
            architecture = _with_option(architecture, "quorum=solo")
        yield Method(
            sync=sync,
            architecture=architecture,
            channel=exchange.channel,
            schedule=schedule,
            architecture_name=exchange.architecture_name,
            compressor=compressor,
            seconds=seconds,
            encoding=encoding / period,
            sending=sending / period,
            decoding=decoding / period,
            waiting=seconds - workload.seconds - encoding / period - decoding / period,
            servers=exchange.servers,
            rough=_is_rough(setting, exchange, sync, schedule),
            group=exchange.group,
        )


def _is_rough(setting: Scenario, exchange: ExchangeCost, sync: str, schedule: str) -> bool:
    """Return whether the model leaves out something that the method's time depends on."""
    cluster = setting.cluster
    algorithm = exchange.text.removeprefix("allreduce:").partition(":")[0]
    folds = algorithm in FOLDING_ALLREDUCES and cluster.nodes.bit_count() > 1
    return (
        # Workers that drift apart meet at the ports in ways that no formula here follows.
        sync.startswith(("ssp", "asp"))
        # In these, some ports are idle during an exchange, and other buckets use them.
        or algorithm == "double_tree"
        or (folds and schedule != "whole")
        # In gossip, a delay takes many rounds to reach every worker.
        or (bool(exchange.neighbour_offsets) and not isinstance(setting.stragglers, Constant))
        # The library's servers and gossip do not sum within a node first.
        or (exchange.architecture_name != "allreduce" and cluster.gpus > 1)
    )


@lru_cache(2)
def _slowest_workload(workload: Workload, stragglers: StragglerModel, workers: int) -> Workload:
    seconds = bsp_step_time(stragglers, workers)
    return workload if isclose(seconds, workload.seconds) else workload.with_seconds(seconds)


def _synchronous_times(
    setting: Scenario, exchange: ExchangeCost, overhead: float, periods: Collection[int]
) -> Iterator[tuple[str, int, float]]:
    """Yield BSP and each number of local steps with its period and step time, given K + E."""
    stragglers = setting.stragglers
    workers = setting.cluster.workers
    if exchange.architecture_name == "pairwise":
        return

    if exchange.neighbour_offsets:
        with_waiting = gossip_step_time(stragglers, workers, exchange.neighbour_offsets)
    else:
        with_waiting = bsp_step_time(stragglers, workers)
    yield "bsp", 1, with_waiting + overhead
    for period in periods:
        seconds = bsp_step_time(stragglers, workers, period) + overhead / period
        yield f"local:{period}", period, seconds


def _stale_times(
    setting: Scenario, exchange: ExchangeCost, codec_time: float, sending: float, exposed: float
) -> Iterator[tuple[str, int, float]]:
    """Yield SSP and ASP with their period and step time, given K, M and E."""
    stragglers = setting.stragglers
    workers = setting.cluster.workers
    name = exchange.architecture_name
    no_waiting = asp_step_time(stragglers, workers) + codec_time  # C + K
    if name == "pairwise":
        yield "asp", 1, no_waiting + exposed
        return

    ssp = ssp_step_time(stragglers, workers, STALENESS[name]) + codec_time  # C + W_s + K
    yield f"ssp:{STALENESS[name]}", 1, ssp + exposed if name == "ps" else max(ssp, sending)
    asp_seconds = {
        "allreduce": no_waiting + 2 * sending,
        "ps": no_waiting + exposed,
        "gossip": max(no_waiting, sending),
    }
    yield "asp", 1, asp_seconds[name]
