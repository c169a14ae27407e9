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

from mpiddl.arrays import Array
from mpiddl.comm import Communicator
from mpiddl.comm.collectives import allreduces
from mpiddl.comm.collectives.steps import ADD, SEND, Message, Step, mirrored, run
from mpiddl.comm.engine import Task


@allreduces.register("tree")
def allreduce(comm: Communicator, x: Array, tag: int = 0) -> Task[None]:
    """Sum x (b,) over all ranks, in place."""
    return run(steps, comm, x, tag)


def reduce(comm: Communicator, x: Array, tag: int = 0) -> Task[None]:
    """Sum x (b,) over all ranks into that of rank 0; the others are left with partial sums."""
    return run(_reduce_steps, comm, x, tag)


def steps(rank: int, size: int, entries: int, itemsize: int) -> list[Step]:
    """Return the steps of `rank`: up the tree, and down again."""
    sums = _reduce_steps(rank, size, entries, itemsize)
    return sums + mirrored(sums)


def _reduce_steps(rank: int, size: int, entries: int, itemsize: int) -> list[Step]:
    whole = slice(0, entries)
    sums = []
    distance = 1
    while distance < size and not rank & distance:
        if rank + distance < size:
            sums.append(Step([Message(ADD, rank + distance, whole)]))
        distance *= 2
    if rank:  # `distance` is the lowest set bit
        sums.append(Step([Message(SEND, rank - distance, whole)]))
    return sums
