"""Ring all-reduce, its two phases, and a ring all-gather of variable-size payloads.

Idea    Split the vector into n blocks. In n-1 steps each block circles the ring while every rank
        adds its part (`reduce_scatter`), leaving rank i with the sum of block i+1. Another n-1
        steps all-gather the summed blocks (`allgather_blocks`).
Cost    All-reduce: 2 n (n-1) messages, 2 (n-1) m bytes in total; time
            2 (n-1)(alpha + beta c w) + (n-1) gamma c w,   c = ceil(b/n):
        the critical path is the longest block, with 2 (n-1) hops and n-1 additions. The algorithm
        is bandwidth-optimal, but its latency is linear in n.
        All-gather of m bytes each: n (n-1) messages, n (n-1) m bytes, time (n-1)(alpha + beta m);
        unequal payloads cost n-1 times their total size, and at most the time of the largest.
Waits   A step waits only for its receive, and sends are completed at the end, so a straggler blocks
        one neighbour instead of two.
Sums    Block j is summed in rank order j, j+1, .., j-1. The order depends on the entry's position,
        so bucketing changes the rounding.
Source  Patarasuk & Yuan, "Bandwidth optimal all-reduce algorithms for clusters of workstations",
        2009; the all-gather is its second half.
"""

from mpiddl.arrays import Array
from mpiddl.comm import Communicator
from mpiddl.comm.collectives import allgathers, allreduces
from mpiddl.comm.collectives.blocks import block, block_part, require_rows
from mpiddl.comm.collectives.steps import (
    ADD,
    SEND,
    STORE,
    Action,
    Message,
    Pattern,
    Step,
    length,
    run,
    within,
)
from mpiddl.comm.engine import Task


@allreduces.register("ring")
def allreduce(
    comm: Communicator,
    x: Array,
    tag: int = 0,
    *,
    mean: bool = False,
    out: Array = None,
    source: Array = None,
) -> Task[None]:
    """Sum or average x (b,) over all ranks, in place or into a separate `out` (b,).

    With `source` (b,), that is summed instead, and x is only the result.
    """
    if source is not None:
        x, out = source, x
    return run(steps, comm, x, tag, mean=mean, out=out)


def reduce_scatter(comm: Communicator, x: Array, tag: int = 0) -> Task[Array]:
    """Sum one block of x (b,) over all ranks, in place, and return it: block rank + 1."""
    yield from run(_reduce_scatter_steps, comm, x, tag)
    return block(x, comm.rank + 1, comm.size)


def allgather_blocks(comm: Communicator, x: Array, tag: int = 0) -> Task[None]:
    """All-gather the blocks of x (b,) produced by `reduce_scatter`, in place."""
    return run(_allgather_steps, comm, x, tag)


def steps(rank: int, size: int, entries: int, itemsize: int) -> list[Step]:
    """Return the steps of `rank`: one lap that sums the blocks, and one that gathers them."""
    sums = _reduce_scatter_steps(rank, size, entries, itemsize)
    return sums + _allgather_steps(rank, size, entries, itemsize)


def steps_in_rows(
    rank: int, size: int, entries: int, itemsize: int, width: int, in_columns: Pattern
) -> list[Step]:
    """Return the steps of `rank` in a grid whose rows are rings of `width` consecutive ranks.

    Between the two laps, the ranks of a column sum their block by the pattern `in_columns`.
    """
    row, column = divmod(rank, width)
    row_ranks = range(row * width, (row + 1) * width)
    column_ranks = range(column, size, width)
    shard = block_part(entries, column + 1, width)
    return [
        *within(row_ranks, _reduce_scatter_steps(column, width, entries, itemsize)),
        *within(column_ranks, in_columns(row, size // width, length(shard), itemsize), shard.start),
        *within(row_ranks, _allgather_steps(column, width, entries, itemsize)),
    ]


def _reduce_scatter_steps(rank: int, size: int, entries: int, itemsize: int) -> list[Step]:
    return _lap(rank, size, entries, first_block=rank, action=ADD)


def _allgather_steps(rank: int, size: int, entries: int, itemsize: int) -> list[Step]:
    return _lap(rank, size, entries, first_block=rank + 1, action=STORE)


def _lap(rank: int, size: int, entries: int, first_block: int, action: Action) -> list[Step]:
    """Return steps that send `first_block` to the right, and then each block from the left."""
    right = (rank + 1) % size
    left = (rank - 1) % size
    outgoing = block_part(entries, first_block, size)
    lap = []
    for step in range(1, size):
        incoming = block_part(entries, first_block - step, size)
        messages = Message(SEND, right, outgoing), Message(action, left, incoming)
        lap.append(Step(messages, awaits_sends=False, first_addition=action is ADD))
        outgoing = incoming
    return [*lap, Step([], awaits_sends=True)]


@allgathers.register("ring")
def allgather(comm: Communicator, payload: Array, /, out: Array, tag: int = 0) -> Task[list[int]]:
    """Gather each rank's `payload` (used,) into `out` (n, capacity) on all ranks."""
    n = comm.size
    rank = comm.rank
    require_rows(n, payload, out)

    sizes = [0] * n
    sizes[rank] = payload.size
    out[rank, : payload.size] = payload

    for step in range(n - 1):
        known = (rank - step) % n
        new = (rank - step - 1) % n
        send = comm.isend(out[known, : sizes[known]], (rank + 1) % n, tag)
        receive = comm.irecv(out[new], (rank - 1) % n, tag)
        yield [send, receive]
        sizes[new] = receive.nbytes
    return sizes
