"""An all-reduce in plain mpi4py, against which the library's are judged.

Each host reduce-scatters the vector along a ring. The owners of a shard sum it along a ring of the
hosts, and each host all-gathers the shards. So it sends the fewest bytes possible between hosts,
and pays for the sums and copies that every all-reduce needs. It uses none of the library's code.
"""

import os
from typing import TYPE_CHECKING

import numpy as np

from mpiddl.arrays import Array
from mpiddl_extras.measuring.links.hosts import Placement

if TYPE_CHECKING:
    from mpi4py import MPI


def plain_allreduce(comm: MPI.Intracomm, placement: Placement, x: Array, scratch: Array) -> None:
    """Sum `x` (b,) over all ranks in place, and overwrite `scratch` (b,); collective."""
    index = comm.rank % placement.per_host
    first = comm.rank - index
    within_host = _Ring(comm, range(first, first + placement.per_host))
    between_hosts = _Ring(comm, range(index, comm.size, placement.per_host))

    shard = within_host.reduce_scatter(x, scratch)
    between_hosts.reduce_scatter(shard, scratch)
    between_hosts.allgather(shard)
    within_host.allgather(x)


class _Ring:
    """A ring of `ranks`, of which the i-th owns block i of a vector."""

    def __init__(self, comm: MPI.Intracomm, ranks: range) -> None:
        self.comm = comm
        self.size = len(ranks)
        self.position = ranks.index(comm.rank)
        self.previous = ranks[self.position - 1]
        self.next = ranks[(self.position + 1) % self.size]

    def reduce_scatter(self, x: Array, scratch: Array) -> Array:
        """Sum each block of `x` on its owner, and return this rank's."""
        blocks = np.array_split(x, self.size)
        for step in range(1, self.size):
            target = blocks[self.position - step - 1]
            received = scratch[: target.size]
            self._shift(blocks[self.position - step], received)
            target += received
        return blocks[self.position]

    def allgather(self, x: Array) -> None:
        """Copy each block of `x` from its owner to the other ranks."""
        blocks = np.array_split(x, self.size)
        for step in range(self.size - 1):
            self._shift(blocks[self.position - step], blocks[self.position - step - 1])

    def _shift(self, outgoing: Array, incoming: Array) -> None:
        # Sending first keeps both directions busy; see "Duplex" in mpiddl/comm/mpi.py.
        requests = [self.comm.Isend(outgoing, self.next), self.comm.Irecv(incoming, self.previous)]
        for request in requests:
            while not request.Test():
                os.sched_yield()  # MPI's own wait would hold a core that other ranks need
