"""Enumerate the candidate methods and predict their step times.

The GPUs of a node reduce locally first, and only inter-node messages are compressed. Parameter
servers run on dedicated machines or on the worker nodes. `bench.perfmodel` predicts a BSP step, and
the other synchronization modes are derived from its components.

In names, a `word` is a compressor with its costs. H is the number of local steps per round, and s
the staleness bound.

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

Under SSP and ASP, dedicated servers overlap replies to some workers with pushes from others.

Payloads that cannot be summed are all-gathered or, on more than two nodes, averaged by shards
(`reduce=scatter`). Both forms are ranked: shards need fewer bytes but more messages.

Compression times are multiples of a memory copy of the vector, measured on one core by
`make compressors`. Error feedback costs two more copies, to add and to update the residual.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from dataclasses import dataclass, replace
from functools import cached_property
from math import isqrt
from typing import Any

import numpy as np

from bench.perfmodel.cluster import Cluster
from bench.perfmodel.collectives import Line, Seconds, gathered, neighbours, served, summed, within
from bench.perfmodel.step import Costs, Step, step
from bench.perfmodel.waiting import alone, beside, stale, together
from bench.perfmodel.workload import WIDTH, Workload
from mpiddl.arrays import Purpose, stream
from mpiddl.compression import Key, Unbiased
from mpiddl.compression.channels import parse_channel
from mpiddl.layout import Layout, Plan
from mpiddl.schedule.merged import merge
from mpiddl.stragglers import Model

COPIES = {  # encoding and decoding time, in memory copies
    "ef+int8": (5.5, 4.3),
    "natural": (18.0, 10.0),
    "ef+sign": (3.9, 0.8),
    "ef+topk:0.01": (8.3, 2.8),
    "ef+scalecom:0.01": (7.3, 2.4),
    "ef+powersgd:4": (4.1, 1.1),
}
SCATTER = "allreduce:reduce=scatter"
ENTRIES = 2**16  # length of the Gaussian vector used to estimate compression error


@dataclass(frozen=True)
class Word:
    """The size and time costs of a compressor, including any error feedback.

    Parameters
    ----------
    text : str
        The channel in variant syntax.
    share : float
        Compressed size divided by original size.
    sums : bool
        Whether messages can be summed by all-reduce; otherwise they are all-gathered.
    encode, decode : float
        Encoding and decoding time, in memory copies of the vector.
    """

    text: str
    share: float = 1.0
    sums: bool = True
    encode: float = 0.0
    decode: float = 0.0

    @property
    def joint(self) -> bool:
        """Whether the workers compress jointly, which requires synchronous rounds."""
        return self.sums and self.text != "identity"

    @property
    def between_neighbours(self) -> str:
        """The channel for gossip, which compresses differences so that workers reach consensus."""
        plain = self.text.removeprefix("ef+")
        return plain if plain == "identity" else f"diff+{plain}"

    @cached_property
    def lost(self) -> float:
        """The compression error |C(x) - x|^2 / |x|^2 for a Gaussian vector x."""
        compressor: Any = parse_channel(self.text).compressor
        side = isqrt(ENTRIES)
        compressor = compressor.fitted(((side, side),))
        x = stream(0, Purpose.COMPRESSION).standard_normal(ENTRIES, dtype=np.float32)
        payload, out = np.zeros(compressor.wire(x.size, x.dtype).nbytes, np.uint8), np.empty_like(x)
        key = Key(0, 0, 0)
        compressor.decode(payload[: compressor.encode(x, payload, key)], out, key)
        return float(((out - x) ** 2).sum() / (x**2).sum())

    @property
    def unbiased(self) -> bool:
        """Whether the compressor is unbiased, and so needs no error feedback."""
        return isinstance(parse_channel(self.text).compressor.quality(ENTRIES), Unbiased)


PLAIN = Word("identity")


def words(layout: Layout) -> list[Word]:
    """Return the candidate compressors for `layout`, starting with the identity."""
    candidates = [PLAIN]
    for text, copies in COPIES.items():
        compressor: Any = parse_channel(text).compressor
        nbytes = compressor.fitted(layout.shapes).wire(layout.size, np.dtype(np.float32)).nbytes
        candidates.append(Word(text, nbytes / (4 * layout.size), compressor.linear, *copies))
    return candidates


@dataclass(frozen=True)
class Exchange:
    """An architecture combined with a compressor.

    Parameters
    ----------
    kind : str
        The architecture's name without parameters.
    text : str
        The architecture in variant syntax.
    word : str
        The channel in variant syntax.
    operation, busy : Seconds
        Communication time by vector size, with idle and with computing GPUs.
    heard : int
        Number of payloads that each worker decodes.
    servers : int
        Number of dedicated server machines.
    ahead : tuple of int
        Ring offsets of the neighbours that a node waits for; () if it waits for all nodes.
    """

    kind: str
    text: str
    word: str
    operation: Seconds
    busy: Seconds
    heard: int = 1
    servers: int = 0
    ahead: tuple[int, ...] = ()


def exchanges(cluster: Cluster, word: Word, nbytes: int) -> Iterator[Exchange]:
    """Yield each architecture that supports the compressor `word`, for vectors of `nbytes`."""
    nodes, idle = cluster.nodes, _architecture_costs(cluster, word)
    busy = _architecture_costs(replace(cluster, computing=True), word) if cluster.bus else idle
    size = np.array(float(nbytes))
    allreduces = [text for text in idle if text.startswith("allreduce")]
    best = {min(allreduces, key=lambda text: float(one[text](size))) for one in (idle, busy)}
    graphs = {"gossip:ring": (1, nodes - 1), "gossip:exponential": _exponential_offsets(nodes)}
    for text, operation in idle.items():
        kind = text.partition(":")[0]
        if kind == "allreduce" and word.sums and text not in best:
            continue
        offsets = graphs.get(text, ())
        payloads = len(offsets) or (1 if word.sums or kind != "allreduce" else nodes)
        if text == SCATTER:
            payloads = 2  # one shard from every node, in each of the two phases
        channel = word.between_neighbours if offsets else word.text
        servers = nodes if "servers" in text else 0
        spec = f"{text},gamma=0.2" if offsets and word != PLAIN else text
        yield Exchange(kind, spec, channel, operation, busy[text], payloads, servers, offsets)


def _architecture_costs(cluster: Cluster, compressor: Word) -> dict[str, Seconds]:
    """Return the communication cost function of each architecture."""
    intra_node, ratio, nodes = within(cluster), compressor.share, cluster.nodes
    if compressor.sums:
        allreduces = summed(cluster, ratio)
        costs = {
            f"allreduce:{name}": _with_second_round(one, compressor)
            for name, one in allreduces.items()
        }
    else:
        # saying: the cost when compressed to this fraction
        gather = "allreduce:reduce=gather" if ratio * nodes > 2 else "allreduce"  # avoids a warning
        costs = {gather: intra_node + gathered(cluster).saying(ratio)}
        if nodes > 2:
            costs[SCATTER] = intra_node + _scattered(cluster).saying(ratio)
    if nodes == 1 or compressor.joint:
        return costs
    for text, servers in (("ps", 0), (f"ps:servers={nodes}", nodes)):
        push_and_pull = served(cluster, servers).saying(
            (1 + ratio) / 2
        )  # replies are uncompressed models
        costs[text] = intra_node + push_and_pull
    if (
        compressor == PLAIN
    ):  # a worker starts one exchange and serves one: two requests, two replies
        message = neighbours(cluster, 1)
        costs["pairwise:complete"] = intra_node + message + message + message + message
    return costs | {
        "gossip:ring": intra_node + neighbours(cluster, 2).saying(ratio),
        "gossip:exponential": intra_node
        + neighbours(cluster, len(_exponential_offsets(nodes))).saying(ratio),
    }


def _scattered(cluster: Cluster) -> Line:
    """Return the cost of an all-to-all of shards, followed by their all-gather."""
    push_and_pull, gather = served(cluster, 0), gathered(cluster)
    return Line(
        push_and_pull.start / 2 + gather.start,
        push_and_pull.slope / 2 + gather.slope / cluster.nodes,
    )


def _with_second_round(seconds: Seconds, compressor: Word) -> Seconds:
    """Add the latency of a second round if the compressor is joint."""
    return (lambda size: seconds(size) + seconds(0 * size)) if compressor.joint else seconds


def _exponential_offsets(nodes: int) -> tuple[int, ...]:
    return tuple(2**bit for bit in range((nodes - 1).bit_length()))


Pick = tuple[str, str]  # architecture name without parameters, and channel

PERIODS = (4, 16)
STALENESS = {"allreduce": 1, "ps": 3, "gossip": 3}


@dataclass(frozen=True)
class Setting:
    """A workload, a cluster, the candidate compressors (`words`) and a straggler `model`."""

    workload: Workload
    cluster: Cluster
    words: tuple[Word, ...]
    model: Model


@dataclass(frozen=True)
class Method:
    """A variant without its optimizer, and its predicted step time.

    Parameters
    ----------
    sync, architecture, channel, schedule : str
        The components in variant syntax.
    kind : str
        The architecture's name without parameters.
    word : Word
        The compressor.
    seconds : float
        Step time, averaged over a communication round.
    encoding, sending, decoding : float
        Seconds per step in each phase, whether or not it overlaps computation.
    waiting : float
        Idle seconds per step, spent waiting for messages or stragglers.
    servers : int
        Number of dedicated server machines.
    """

    sync: str
    architecture: str
    channel: str
    schedule: str
    kind: str
    word: Word
    seconds: float
    encoding: float
    sending: float
    decoding: float
    waiting: float
    servers: int

    @property
    def line(self) -> str:
        """The variant string, without an optimizer."""
        return f"{self.sync} / {self.architecture} / {self.channel} / {self.schedule}"

    @property
    def named(self) -> str:
        """The variant string without the schedule and the all-reduce algorithm."""
        architecture = re.sub(r"^allreduce:[^=,]+(,|$)", "allreduce:", self.architecture).rstrip(
            ":"
        )
        return " / ".join((self.sync, architecture, self.channel)).removesuffix(" / identity")

    @property
    def scatters(self) -> bool:
        """Whether the mean is computed by shards and compressed a second time."""
        return self.architecture.startswith(SCATTER)

    @property
    def period(self) -> int:
        """Steps per communication round."""
        when, _, number = self.sync.partition(":")
        return int(number) if when == "local" else 1

    @property
    def exact(self) -> bool:
        """Whether the method produces the iterates of plain SGD."""
        return self.sync == "bsp" and self.kind in ("allreduce", "ps") and self.word == PLAIN


@dataclass(frozen=True)
class Made:
    """The predicted BSP step of one exchange under one schedule."""

    exchange: Exchange
    word: Word
    schedule: str
    step: Step
    encoding: float
    sending: float
    decoding: float


def methods(setting: Setting, only: Collection[Pick] | None = None) -> Iterator[Method]:
    """Yield all methods, or `only` those with the given architectures and compressors."""
    workload, cluster = setting.workload, setting.cluster
    for word in setting.words if cluster.workers > 1 else (PLAIN,):
        for exchange in exchanges(cluster, word, workload.bytes):
            if only is None or (exchange.kind, word.text) in only:
                for scheduled in _scheduled(workload, cluster, exchange, word):
                    yield from _synchronized(scheduled, setting.model, cluster.workers)


def _scheduled(
    workload: Workload, cluster: Cluster, exchange: Exchange, compressor: Word
) -> Iterator[Made]:
    """Yield the BSP step with a single message, and with optimally merged layers."""
    copy_seconds_per_byte = cluster.link.gamma / cluster.gpus  # each GPU compresses its own slice
    encode, decode = (
        compressor.encode * copy_seconds_per_byte,
        exchange.heard * compressor.decode * copy_seconds_per_byte,
    )
    if exchange.text == SCATTER:
        encode *= 1 + 1 / cluster.nodes  # the mean of the own shard
    costs = Costs(
        exchange.operation,
        exchange.busy,
        lambda size: encode * size,
        lambda size: decode * size,
    )
    empty_and_full = exchange.busy(np.array([0.0, float(workload.bytes)]))
    # Seconds per message and per byte.
    alpha, beta = (
        float(empty_and_full[0]),
        float(empty_and_full[1] - empty_and_full[0]) / workload.bytes,
    )
    plans = {"whole": Plan.of(workload.layout, [range(len(workload.layers))])}
    if beta:
        text = f"merged:{workload.backward.sum():.2g},alpha={alpha:.1e},beta={beta:.1e}"
        plans[text] = _merged(workload, alpha, beta)
    for schedule, plan in plans.items():
        predicted = step(workload, plan, costs, crossing=True)
        sending = sum(end - begin for _, (begin, end) in predicted.messages)
        nbytes = workload.bytes
        yield Made(
            exchange, compressor, schedule, predicted, encode * nbytes, sending, decode * nbytes
        )


def _merged(workload: Workload, alpha: float, beta: float) -> Plan:
    layout: Layout = workload.layout
    return Plan.of(layout, merge(WIDTH * workload.entries, workload.ready, alpha, beta))


def _synchronized(scheduled: Made, stragglers: Model, workers: int) -> Iterator[Method]:
    """Yield a method for each synchronization mode that the exchange supports."""
    kind, offsets = scheduled.exchange.kind, scheduled.exchange.ahead
    # alone: the step time without waiting
    no_waiting, exposed = alone(stragglers, workers), scheduled.step.exposed
    coding = scheduled.encoding + scheduled.decoding
    if kind == "pairwise":
        yield _method(scheduled, "asp", no_waiting + coding + exposed, 1)
        return
    # The mean step time when waiting for neighbours (`beside`) or for everyone (`together`).
    with_waiting = (
        beside(stragglers, workers, offsets) if offsets else together(stragglers, workers)
    )
    yield _method(scheduled, "bsp", with_waiting + coding + exposed, 1)
    for period in PERIODS:
        seconds = together(stragglers, workers, period) + (coding + exposed) / period
        yield _method(scheduled, f"local:{period}", seconds, period)
    if scheduled.word.joint:
        return
    staleness, sending, servers = STALENESS[kind], scheduled.sending, scheduled.exchange.servers
    if servers:
        exposed = max(0.0, exposed - sending / 2 * (1 - 1 / servers))
    busy = stale(stragglers, workers, staleness) + coding
    yield _method(
        scheduled, f"ssp:{staleness}", busy + exposed if kind == "ps" else max(busy, sending), 1
    )
    busy = no_waiting + coding
    asp_seconds = {
        "allreduce": busy + 2 * sending,
        "ps": busy + exposed,
        "gossip": max(busy, sending),
    }
    yield _method(scheduled, "asp", asp_seconds[kind], 1)


def _method(scheduled: Made, sync: str, seconds: float, period: int) -> Method:
    exchange, workload = scheduled.exchange, scheduled.step.workload
    architecture = exchange.text
    if sync == "asp" and exchange.kind == "allreduce":
        architecture += f"{',' if ':' in architecture else ':'}quorum=solo"
    encoding, sending, decoding = (
        one / period for one in (scheduled.encoding, scheduled.sending, scheduled.decoding)
    )
    return Method(
        sync,
        architecture,
        exchange.word,
        scheduled.schedule,
        exchange.kind,
        scheduled.word,
        seconds,
        encoding,
        sending,
        decoding,
        seconds - workload.seconds - encoding - decoding,
        exchange.servers,
    )
