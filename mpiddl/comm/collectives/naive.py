"""Naive all-reduce: reduce to rank 0, which sends the sum back to every rank.

Idea    Rank 0 receives and adds the vectors sequentially, then sends the sum to each rank in turn.
Cost    2 (n-1) messages, 2 (n-1) m bytes in total.
        Time 2 (n-1)(alpha + beta m) + (n-1) gamma m: all traffic passes through rank 0.
Sums    In rank order, independent of the entry's position.
Source  The plain definition; the baseline that the others are measured against.
"""

from mpiddl.arrays import Array, namespace
from mpiddl.comm import Communicator
from mpiddl.comm.buffers import require_writable
from mpiddl.comm.collectives import allreduces
from mpiddl.comm.engine import Task


@allreduces.register("naive")
def allreduce(comm: Communicator, x: Array, tag: int = 0) -> Task[None]:
    """Sum x (b,) over all ranks, in place."""
    require_writable(x)
    if comm.rank:
        yield comm.isend(x, 0, tag)
        yield comm.irecv(x, 0, tag)
        return
    scratch = namespace(x).empty(x.size, x.dtype)
    for source in range(1, comm.size):
        yield comm.irecv(scratch, source, tag)
        yield comm.add(x, scratch)
    for dest in range(1, comm.size):
        yield comm.isend(x, dest, tag)
