"""Sum and broadcast whole models outside the rounds of training, with equal load on all ranks.

Idea    The ranks form a chain, along which a vector travels in segments. For a sum, each rank adds
        its part before it passes a segment on, and the last rank then broadcasts the result.
Cost    A broadcast: each rank sends and receives at most m bytes, and P segments take the time
        (P + n - 2)(alpha + beta m / P). A sum costs twice that, and one segment of scratch.
Sums    In rank order, so the result is bitwise that of `naive_sum`.
"""

from mpiddl.arrays import Array, ceil_div, namespace
from mpiddl.comm import Communicator
from mpiddl.comm.buffers import require_writable
from mpiddl.comm.collectives import naive_sum
from mpiddl.comm.collectives.blocks import blocks
from mpiddl.comm.collectives.broadcast import broadcast
from mpiddl.comm.engine import Task

SHORT_BYTES = 1 << 13  # MPI sends so much without waiting, so that a chain would only add latency
SEGMENT_BYTES = 1 << 18  # long enough to hide the cost of a message
MAX_SEGMENTS = 128  # bounds the pending requests; a longer vector gets longer segments


def balanced_sum(comm: Communicator, x: Array) -> Task[None]:
    """Sum x (b,) over all ranks, in place and in rank order; collective."""
    if x.nbytes <= SHORT_BYTES:
        yield from naive_sum(comm, x)
        return

    require_writable(x)
    last = comm.size - 1
    segments = _segments(x)
    scratch = namespace(x).empty_like(segments[0])
    sends = []
    for segment in segments:
        if comm.rank > 0:
            partial_sum = scratch[: segment.size]
            yield comm.irecv(partial_sum, comm.rank - 1)
            yield comm.add(segment, partial_sum)
        if comm.rank < last:
            sends.append(comm.isend(segment, comm.rank + 1))
    yield sends

    yield from balanced_broadcast(comm, x, root=last)


def balanced_broadcast(comm: Communicator, x: Array, root: int) -> Task[None]:
    """Overwrite x (b,) with that of the rank `root`; collective."""
    if x.nbytes <= SHORT_BYTES:
        yield from broadcast(comm, x, root)
        return

    source = (comm.rank + 1) % comm.size
    dest = (comm.rank - 1) % comm.size
    sends = []
    for segment in _segments(x):
        if comm.rank != root:
            yield comm.irecv(segment, source)
        if dest != root:
            sends.append(comm.isend(segment, dest))
    yield sends


def _segments(x: Array) -> list[Array]:
    return blocks(x, min(ceil_div(x.nbytes, SEGMENT_BYTES), MAX_SEGMENTS))
