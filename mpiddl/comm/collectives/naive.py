"""Naive all-reduce: reduce to rank 0, which sends the sum back to every rank.

Idea    Rank 0 receives and adds the vectors sequentially, then sends the sum to each rank in turn.
Cost    2 (n-1) messages, 2 (n-1) m bytes in total.
        Time 2 (n-1)(alpha + beta m) + (n-1) gamma m: all traffic passes through rank 0.
Sums    In rank order, independent of the entry's position.
Source  The plain definition; the baseline that the others are measured against.
"""

from mpiddl.arrays import Array
from mpiddl.comm import Communicator
from mpiddl.comm.collectives import allreduces
from mpiddl.comm.collectives.steps import ADD, SEND, STORE, Message, Step, run
from mpiddl.comm.engine import Task


@allreduces.register("naive")
def allreduce(comm: Communicator, x: Array, tag: int = 0) -> Task[None]:
    """Sum x (b,) over all ranks, in place."""
    return run(steps, comm, x, tag)


def steps(rank: int, size: int, entries: int, itemsize: int) -> list[Step]:
    """Return the steps of `rank`, each with one message of the whole vector."""
    whole = slice(0, entries)
    if rank:
        return [Step([Message(SEND, 0, whole)]), Step([Message(STORE, 0, whole)])]
    sums = [Step([Message(ADD, source, whole)]) for source in range(1, size)]
    return sums + [Step([Message(SEND, dest, whole)]) for dest in range(1, size)]
