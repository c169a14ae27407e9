"""Double binary tree all-reduce: each half of the vector is pipelined through one of two trees.

Idea    Half the ranks of a binary tree are leaves, which never add or forward. Two trees therefore
        run concurrently, with each rank a leaf in one of them (see trees.py). Each tree reduces
        half the vector in P pipelined chunks, one every other step, then broadcasts the result the
        same way. An edge colouring ensures one send and one receive per rank and step.
Cost    4 (n-1) P messages with P = max(1, ceil(ceil(b/2) w / piece)), 2 (n-1) m bytes in total. The
        time is a recurrence in which a rank waits for its peers of the next step; see
        theory/communication/cost/double_tree.py. For n > 1 and chunks of at most s bytes it is at
        most
            (2 P + 2 floor(log2 n) - 2)(2 (alpha + beta s) + gamma s):
        with many chunks this is 2 beta m + gamma m for any n, as in the ring, but the latency term
        grows only as log n.
Sums    In a binary tree over the ranks that depends on the entry's position.
Source  Sanders, Speck & Traff, "Two-tree algorithms for full bandwidth broadcast, reduction and
        scan", 2009.
Differs from the paper: the broadcast starts after the reduction instead of overlapping it.
"""

from itertools import groupby

from mpiddl.arrays import Array, ceil_div
from mpiddl.comm import Communicator
from mpiddl.comm.collectives import allreduces
from mpiddl.comm.collectives.blocks import block_part
from mpiddl.comm.collectives.steps import ADD, SEND, STORE, Message, Step, length, run
from mpiddl.comm.collectives.trees import Edge, edges
from mpiddl.comm.engine import Task

PIECE_BYTES = 1 << 18  # maximum chunk size; its transfer time is a few latencies


@allreduces.register("double_tree")
def allreduce(comm: Communicator, x: Array, tag: int = 0, piece: int = PIECE_BYTES) -> Task[None]:
    """Sum x (b,) over all ranks, in place; chunks of at most `piece` bytes."""
    return run(steps, comm, x, tag, piece)


def steps(rank: int, size: int, entries: int, itemsize: int, piece: int) -> list[Step]:
    """Return the steps of `rank`: all chunks up their trees, and then down."""
    halves = block_part(entries, 0, 2), block_part(entries, 1, 2)
    count = max(1, ceil_div(length(halves[0]) * itemsize, max(piece, itemsize)))
    my_edges = [edge for edge in edges(size) if rank in (edge.child, edge.parent)]

    def message(edge: Edge, index: int, broadcasting: bool) -> Message:
        half = halves[edge.tree]
        chunk = block_part(length(half), index, count)
        part = slice(half.start + chunk.start, half.start + chunk.stop)
        if rank == edge.child:
            return Message(STORE if broadcasting else SEND, edge.parent, part)
        return Message(SEND if broadcasting else ADD, edge.child, part)

    found = []
    for broadcasting in (False, True):
        for _, transfers in groupby(_schedule(my_edges, count, broadcasting), lambda row: row[0]):
            found.append(Step([message(edge, index, broadcasting) for _, edge, index in transfers]))
    return found


def _schedule(my_edges: list[Edge], count: int, broadcasting: bool) -> list[tuple[int, Edge, int]]:
    """Return a rank's transfers as (step, edge, chunk), ordered by step."""
    first = {edge: edge.broadcast_step if broadcasting else edge.reduce_step for edge in my_edges}
    return sorted((first[edge] + 2 * i, edge, i) for edge in my_edges for i in range(count))
