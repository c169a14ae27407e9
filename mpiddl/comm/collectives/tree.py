"""Binomial-tree all-reduce: reduce to rank 0, then broadcast.

Idea    In step j = 0, 1, .., each rank i that is an odd multiple of 2^j sends its partial sum to
        rank i - 2^j. The broadcast follows the same tree in reverse.
Cost    2 (n-1) messages, 2 (n-1) m bytes in total.
        Time 2 ceil(log2 n)(alpha + beta m) + ceil(log2 n) gamma m: rank 0 takes part in every
        step, and its receives and additions do not overlap.
Sums    In a binary tree over the ranks, nearest first, independent of the entry's position.
Source  Thakur, Rabenseifner & Gropp, "Optimization of collective communication operations in
        MPICH", 2005, for the trees.
"""

from mpiddl.arrays import Array, namespace
from mpiddl.comm import Communicator
from mpiddl.comm.buffers import require_writable
from mpiddl.comm.collectives import allreduces
from mpiddl.comm.collectives.broadcast import broadcast
from mpiddl.comm.engine import Task


@allreduces.register("tree")
def allreduce(comm: Communicator, x: Array, tag: int = 0) -> Task[None]:
    """Sum x (b,) over all ranks, in place."""
    yield from reduce(comm, x, tag)
    yield from broadcast(comm, x, 0, tag)


def reduce(comm: Communicator, x: Array, tag: int = 0) -> Task[None]:
    """Sum x (b,) over all ranks into that of rank 0; the others are left with partial sums."""
    require_writable(x)
    scratch = namespace(x).empty(x.size, x.dtype)
    distance = 1
    while distance < comm.size and not comm.rank & distance:
        if comm.rank + distance < comm.size:
            yield comm.irecv(scratch, comm.rank + distance, tag)
            yield comm.add(x, scratch)
        distance *= 2
    if comm.rank:  # `distance` is the lowest set bit
        yield comm.isend(x, comm.rank - distance, tag)
