"""Costs of collectives other than all-reduce, parameter servers, gossip and joint compressors.

A joint compressor, such as PowerSGD, runs its own collectives. For compressed gossip, pass the size
from `theory.communication.wire.MESSAGE_BYTES` as b, with w = 1.

The functions in `WITH_REFRESH` return the cost of a round that refreshes the compressor's state and
of one that does not. They assume that all ranks send the same vector, and count the selected
entries in its `decompressed` value (b,).

Notation  s: servers, each with a slice (shard) of at most e = ceil(b/s) entries
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from fractions import Fraction
from math import nan
from typing import Any

import numpy as np
import sympy as sp

from theory.communication.cost.double_tree import finish_times
from theory.communication.cost.forms import Cost, NumericCost, ceil_log2, smaller
from theory.communication.wire import Shapes, entries_kept, factor_entries, index_bytes, topk
from theory.communication.wire import terngrad as terngrad_bytes
from theory.symbols import b, byte_time, latency, n, reduce_time, w

HEADER = 4  # bytes of a record's length prefix in Bruck's all-gather
REPLY_HEADER = 8  # bytes of a server's reply header: the round, and whether it used the push
BOUNDARY_BYTES = 8  # bytes of a region boundary of Ok-Topk (float64)
m = b * w

ALLGATHER: dict[str, Cost] = {
    "ring": Cost(n * (n - 1), n * (n - 1) * m, (n - 1) * (latency + byte_time * m)),
    "bruck": Cost(
        n * ceil_log2(n),
        n * (n - 1) * (m + HEADER),
        ceil_log2(n) * latency + (n - 1) * byte_time * (m + HEADER),
    ),
}
"""All-gather of b w bytes per rank. See `allgatherv` for variable lengths."""

BARRIER = Cost(n * ceil_log2(n), sp.Integer(0), ceil_log2(n) * latency)
"""Dissemination barrier: in round j, rank i sends an empty message to rank i + 2^j."""

SHARED_MEMORY = Cost(
    2 * BARRIER.messages,
    sp.Integer(0),
    2 * BARRIER.time + reduce_time * (n - 1) * w * sp.ceiling(b / n),
)
"""Shared-memory all-reduce: between two barriers, each rank sums its block of the n vectors."""


def allgatherv(
    name: str, sizes: Sequence[int], latency: float = 0.0, byte_time: float = 0.0
) -> NumericCost:
    """Return the exact cost of a "ring" or "bruck" all-gather of `sizes` bytes from each rank.

    Messages and bytes are the closed forms at the mean length. The time is a recurrence: a
    transfer starts when both ranks have finished the previous step.
    """
    steps = _ring_steps(sizes) if name == "ring" else _bruck_steps(sizes)
    return cyclic_shifts(steps, len(sizes), latency, byte_time)


def scatter_allgather(
    name: str, n: int, sizes: Sequence[int], latency: float = 0.0, byte_time: float = 0.0
) -> NumericCost:
    """Return the cost of a compressed reduce-scatter followed by the all-gather `name`.

    `sizes` are the payload bytes of the nonempty shards. Each owner receives n - 1 payloads, and
    its own reaches n - 1 ranks: 2 (n - 1) sum(sizes) bytes in all, plus Bruck's headers. The time
    is that of n shards of the largest size.
    """
    largest = max(sizes, default=0)
    full = ALLGATHER[name].at(n=n, b=largest, latency=latency, byte_time=byte_time)
    headers = full.bytes - n * (n - 1) * largest
    return NumericCost(
        (n - 1) * len(sizes) + full.messages,
        2 * (n - 1) * sum(sizes) + headers,
        (n - 1) * (latency + byte_time * largest) + full.time,
    )


def half_sum(allreduce: Cost, n: int, b: int) -> NumericCost:
    """Return the cost of `reduce=sum`: an `allreduce` of one 16-bit exponent, then of b numbers."""
    return total_cost(allreduce.at(n=n, b=1, w=2), allreduce.at(n=n, b=b, w=2))


def grouped(between_groups: NumericCost, n: int, group: int, b: int, w: int) -> NumericCost:
    """Return the messages and bytes of n ranks in groups, given those of the groups' leaders.

    Each edge of a group's tree carries a dense sum towards the leader, and the dense mean back.
    """
    messages = 2 * (n - n // group)
    return total_cost(between_groups, NumericCost(messages, messages * b * w, 0.0))


def cyclic_shifts(
    steps: Iterable[tuple[int, Sequence[int]]], ranks: int, latency: float, byte_time: float
) -> NumericCost:
    """Return the cost of a sequence of cyclic shifts, each given as (distance, bytes per rank)."""
    ready = [Fraction(0)] * ranks
    per_message = Fraction(latency)
    per_byte = Fraction(byte_time)
    messages = total = 0
    for distance, sent in steps:
        transfers = [(rank, (rank + distance) % ranks, sent[rank]) for rank in range(ranks)]
        ready = finish_times(ready, transfers, per_message, per_byte)
        messages = messages + ranks
        total = total + sum(sent)
    return NumericCost(messages, total, float(max(ready)))


def _ring_steps(sizes: Sequence[int]) -> Iterator[tuple[int, list[int]]]:
    """Yield the ring's shifts: each rank passes on what it last received."""
    for step in range(len(sizes) - 1):
        yield 1, [sizes[rank - step] for rank in range(len(sizes))]


def _bruck_steps(sizes: Sequence[int]) -> Iterator[tuple[int, list[int]]]:
    """Yield Bruck's shifts, each of which doubles the number of records that a rank has."""
    ranks = len(sizes)
    known = 1
    while known < ranks:
        forwarded = range(min(known, ranks - known))
        sent = [sum(sizes[(rank + k) % ranks] + HEADER for k in forwarded) for rank in range(ranks)]
        yield -known, sent
        known *= 2


def parameter_server(servers: int | sp.Expr | None = None) -> Cost:
    """Return the cost of one round in which n workers push to and pull from every shard.

    The vector is split into s shards, longer ones first; empty shards are not sent. Worker i
    contacts the servers cyclically, starting at server i. All pushes arrive before the first reply.
    Reduction overlaps with receiving and is not counted.

    The time is 2 (latency + byte_time e w) times n with dedicated servers, or n - 1 with colocated
    ones. It is exact if no port is idle: with one server, if s divides n and b, or, when colocated,
    if n divides b. Otherwise workers contend for servers, and it is the lower bound set by the
    longest shard.

    Without dedicated `servers`, each worker hosts a shard and accesses it locally.
    """
    senders, shards = (n - 1, n) if servers is None else (n, sp.sympify(servers))
    shard = sp.ceiling(b / shards) * w
    time = smaller(1, b) * 2 * senders * (latency + byte_time * shard)
    return Cost(2 * senders * smaller(shards, b), 2 * senders * m, time)


def compressed_server(
    servers: int | None, n: int, b: int, up: Callable[[int], int], down: Callable[[int], int]
) -> NumericCost:
    """Return the cost of one parameter-server round with compression.

    `servers` and the pattern are those of `parameter_server`. `up` and `down` map a number of
    entries to the bytes of a push and of a reply. Compressed sizes are rounded up, so each shard is
    counted separately. The time depends on contention and is NaN.
    """
    shards, senders = (n, n - 1) if servers is None else (servers, n)
    floor, longer = divmod(b, shards)
    # (entries, number of such shards)
    sizes = [(floor + 1, longer), (floor, shards - longer if floor else 0)]
    bytes_per_sender = sum(count * (up(size) + down(size)) for size, count in sizes if count)
    messages = 2 * senders * sum(count for _, count in sizes)
    return NumericCost(messages, senders * bytes_per_sender, nan)


BROADCAST = Cost(n - 1, (n - 1) * m, ceil_log2(n) * (latency + byte_time * m))
"""Broadcast of one vector."""

MERGE = Cost(2 * (n - 1), 2 * (n - 1) * m, 2 * ceil_log2(n) * (latency + byte_time * m))
"""Pairwise merge of payloads of b w bytes into one of the same size, followed by a broadcast."""

ALLTOALL = ALLGATHER["ring"]
"""All-to-all of b w bytes per pair of ranks; it costs as much as the ring all-gather."""


def alltoall(
    sizes: Sequence[Sequence[int]], latency: float = 0.0, byte_time: float = 0.0
) -> NumericCost:
    """Return the exact cost where rank i has `sizes[i][j]` bytes for rank j."""
    ranks = len(sizes)
    steps = [
        (step, [row[(rank + step) % ranks] for rank, row in enumerate(sizes)])
        for step in range(1, ranks)
    ]
    return cyclic_shifts(steps, ranks, latency, byte_time)


def scalecom(allreduce: Cost, allgather: Cost, n: int, b: int, w: int, ratio: float) -> NumericCost:
    """Return the cost of broadcasting the leader's top-k indices and averaging those entries."""
    k = int(entries_kept(b, ratio))
    return total_cost(BROADCAST.at(n=n, b=int(index_bytes(b, k))), allreduce.at(n=n, b=k, w=w))


def gtopk(allreduce: Cost, allgather: Cost, n: int, b: int, w: int, ratio: float) -> NumericCost:
    """Return the cost of merging top-k payloads along a tree."""
    return MERGE.at(n=n, b=int(topk(b, w, ratio)))


def oktopk(
    gather: str,
    w: int,
    sizes: Sequence[int],
    entries: Sequence[Sequence[int]],
    reduced: Sequence[int],
) -> NumericCost:
    """Return the cost of an Ok-Topk round that does not refresh its regions or threshold.

    `gather` is "ring" or "bruck". Region j belongs to rank j and has `sizes[j]` entries; rank i
    selected `entries[i][j]` of them, and `reduced[j]` of their sums reach the threshold.
    """

    def nbytes(count: int, size: int) -> int:
        return count * w + int(index_bytes(size, count))

    parts = [[nbytes(*pair) for pair in zip(row, sizes, strict=True)] for row in entries]
    large = [nbytes(*pair) for pair in zip(reduced, sizes, strict=True)]
    return total_cost(alltoall(parts), allgatherv(gather, large))


def countsketch(
    allreduce: Cost, allgather: Cost, n: int, b: int, w: int, ratio: float, rows: int, columns: int
) -> NumericCost:
    """Return the cost of averaging a `rows` x (`columns` k) sketch and then k selected entries."""
    k = int(entries_kept(b, ratio))
    return total_cost(*(allreduce.at(n=n, b=part, w=w) for part in (rows * columns * k, k)))


def powersgd(
    allreduce: Cost,
    allgather: Cost,
    n: int,
    b: int,
    w: int,
    rank: int,
    warm: bool = True,
    shapes: Shapes = (),
) -> NumericCost:
    """Return the cost of averaging the left factors and then the right factors, if any."""
    parts = factor_entries(b, rank, shapes)
    return total_cost(*(allreduce.at(n=n, b=part, w=w) for part in parts if part))


def terngrad(
    allreduce: Cost, allgather: Cost, n: int, b: int, w: int, scale: str, bucket: int = 0
) -> NumericCost:
    """Return the cost of all-gathering the scales and then the ternary digits; `bucket` is 0."""
    return total_cost(*(allgather.at(n=n, b=part) for part in (w, int(terngrad_bytes(b, w)))))


def total_cost(*costs: NumericCost) -> NumericCost:
    """Return the total messages and bytes of consecutive exchanges."""
    return NumericCost(sum(cost.messages for cost in costs), sum(cost.bytes for cost in costs), 0.0)


JOINT_COMPRESSION: dict[str, Callable[..., NumericCost]] = {
    "countsketch": countsketch,
    "gtopk": gtopk,
    "powersgd": powersgd,
    "scalecom": scalecom,
    "terngrad": terngrad,
}
"""Messages and bytes to average n vectors, for compressors that run their own collectives."""


def gossip(degree: int | sp.Expr) -> Cost:
    """Return the cost for each rank to send its vector to `degree` <= n - 1 ranks in turn."""
    neighbours = sp.Min(degree, n - 1)
    return Cost(n * neighbours, n * neighbours * m, neighbours * (latency + byte_time * m))


def gossip_over(matrix: Any) -> Cost:
    """Return the cost of one gossip round with mixing matrix W.

    Row i holds the weights of rank i. Each nonzero off-diagonal entry is one message. The time is
    exact for circulant graphs (ring, complete, exponential), where sending in cyclic order avoids
    contention, and NaN otherwise.
    """
    adjacency = (np.asarray(matrix) != 0) & ~np.eye(len(matrix), dtype=bool)
    distances = [np.flatnonzero(np.roll(row, -rank)) for rank, row in enumerate(adjacency)]
    edges = int(adjacency.sum())
    circulant = all(np.array_equal(distances[0], d) for d in distances)
    time = len(distances[0]) * (latency + byte_time * m) if circulant else sp.nan
    return Cost(sp.Integer(edges), edges * m, time)


def pairwise(exchanges: int | sp.Expr) -> Cost:
    """Return the cost of pairwise averaging: send a vector, receive half the difference.

    There is one exchange per round for each worker that has a neighbour. Request and reply have the
    same size and no header, since both ranks know the peer and the round. The schedule is
    timing-dependent, so the time is NaN.
    """
    return Cost(2 * sp.sympify(exchanges), 2 * exchanges * m, sp.nan)


def gradiveq(
    allreduce: Cost,
    gather: str,
    n: int,
    decompressed: Any,
    w: int,
    rank: int,
    every: int,
    shapes: Shapes = (),
) -> tuple[NumericCost, NumericCost]:
    """Return the costs of a refresh (all entries) and of a regular round (left factors only)."""
    left_entries, _ = factor_entries(decompressed.size, rank, shapes)
    return allreduce.at(n=n, b=decompressed.size, w=w), allreduce.at(n=n, b=left_entries, w=w)


def oktopk_with_refresh(
    allreduce: Cost, gather: str, n: int, decompressed: Any, w: int, ratio: float
) -> tuple[NumericCost, NumericCost]:
    """Return the costs of an Ok-Topk round with and without a refresh.

    A refresh also exchanges the region boundaries and each region's largest magnitudes. Regions
    split the k selected entries evenly. All ranks send the same vector, so exactly those k sums
    reach the threshold.
    """
    indices = np.flatnonzero(decompressed)
    k = indices.size
    cuts = [j * k // n for j in range(n + 1)]
    ends = [0, *indices[cuts[1:-1]].tolist(), decompressed.size]
    selected = np.diff(cuts).tolist()
    sizes = np.diff(ends).tolist()
    regular = oktopk(gather, w, sizes, [selected] * n, selected)
    magnitudes = allgatherv(gather, [min(k, size) * w for size in sizes])
    return total_cost(allreduce.at(n=n, b=n - 1, w=BOUNDARY_BYTES), magnitudes, regular), regular


WITH_REFRESH: dict[str, Callable[..., tuple[NumericCost, NumericCost]]] = {
    "gradiveq": gradiveq,
    "oktopk": oktopk_with_refresh,
}
"""Cost functions by compressor name; they take the compressor's options as keywords."""
