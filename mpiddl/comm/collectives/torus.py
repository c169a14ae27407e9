"""2-D torus all-reduce: reduce-scatter in rows, all-reduce in columns, all-gather in rows.

Idea    The ranks form a grid with rows of g consecutive ranks and columns of N = n / g. All three
        phases use rings; after the first, the ranks of a column hold row sums of the same block. By
        default g is the largest divisor of n up to sqrt(n), regardless of rank placement. A prime n
        gives one column, which is the ring all-reduce.
Cost    2 n (g-1) + 2 n (N-1) messages, 2 (n-1) m bytes in total; time
            (g-1)(2 alpha + (2 beta + gamma) c w) + (N-1)(2 alpha + (2 beta + gamma) e w)
        with c = ceil(b/g), e = ceil(c/N): the critical path follows the longest sub-block of the
        longest block. It sends as many bytes as the ring, with lower latency: 2 (g + N - 2) alpha.
Sums    In ring order along rows, then columns; depends on the entry's position.
Source  Mikami et al., "Massively distributed SGD: ImageNet/ResNet-50 training in a flash", 2018
        (arXiv:1811.05233).
"""

from mpiddl.arrays import Array
from mpiddl.comm import Communicator
from mpiddl.comm.collectives import allreduces, ring
from mpiddl.comm.collectives.blocks import require_groups, square_side
from mpiddl.comm.collectives.steps import Step, run
from mpiddl.comm.engine import Task


@allreduces.register("torus")
def allreduce(comm: Communicator, x: Array, tag: int = 0, group: int = 0) -> Task[None]:
    """Sum x (b,) over all ranks, in place; rows of `group` ranks, 0 for a square."""
    group = group or square_side(comm.size)
    require_groups(comm.size, group)
    yield from run(steps, comm, x, tag, group)


def steps(rank: int, size: int, entries: int, itemsize: int, group: int) -> list[Step]:
    """Return the steps of `rank`: rings in the rows and in the columns."""
    return ring.steps_in_rows(rank, size, entries, itemsize, group, ring.steps)
