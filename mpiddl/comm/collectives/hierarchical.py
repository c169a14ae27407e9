"""Hierarchical all-reduce: reduce within nodes, sum across nodes, then gather within nodes.

Idea    A node is g consecutive ranks. A ring reduce-scatter gives each rank one slice of its node's
        sum. The g slices are summed across nodes concurrently by halving and doubling, then
        all-gathered by a ring within the node. Between nodes, a rank sends only its slice, in 2 log
        N messages.
Groups  `hierarchical:G` sets g = G, which must divide n. The default is the largest divisor of n up
        to sqrt(n). Rank placement is ignored so that results do not depend on it; set G to the
        ranks per machine to match the hardware.
Cost    2 n (g-1) messages within nodes, and between them g times those of halving_doubling on
        N = n / g ranks; 2 (n-1) m bytes in total. With c = ceil(b/g), the time is
            2 (g-1)(alpha + beta c w) + (g-1) gamma c w + halving_doubling(N ranks, c entries):
        the longest slice is the critical path. On real machines the g slices share the node's
        network link, so beta between nodes is multiplied by g.
Sums    In ring order within a node and a binary tree across nodes; depends on the entry's position.
Source  Jia et al., "Highly scalable deep learning training system with mixed-precision: training
        ImageNet in four minutes", 2018 (arXiv:1807.11205), for the levels.
Differs from the paper: all ranks of a node communicate across nodes, not just one leader.
"""

from mpiddl.arrays import Array
from mpiddl.comm import Communicator
from mpiddl.comm.collectives import allreduces, halving_doubling, ring
from mpiddl.comm.collectives.blocks import require_groups, square_side
from mpiddl.comm.collectives.steps import Step, run
from mpiddl.comm.engine import Task


@allreduces.register("hierarchical")
def allreduce(comm: Communicator, x: Array, tag: int = 0, group: int = 0) -> Task[None]:
    """Sum x (b,) over all ranks, in place; `group` is the ranks per node, 0 for the default."""
    group = group or square_side(comm.size)
    require_groups(comm.size, group)
    yield from run(steps, comm, x, tag, group)


def steps(rank: int, size: int, entries: int, itemsize: int, group: int) -> list[Step]:
    """Return the steps of `rank`: a ring within its node, halving and doubling between nodes."""
    return ring.steps_in_rows(rank, size, entries, itemsize, group, halving_doubling.steps)
