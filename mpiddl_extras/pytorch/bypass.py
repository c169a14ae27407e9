"""The way of gradients that are sent beside the variant's own buckets, and never compressed."""

from mpiddl.architecture.grouped import within_group
from mpiddl.arrays import Array
from mpiddl.comm import Communicator
from mpiddl.comm.collectives import halving_doubling, tree
from mpiddl.comm.engine import Task
from mpiddl_extras.ladder import ring_factor


class Bypass:
    """The uncounted communicator `comm`, with the bytes on it that do count as sent."""

    def __init__(self, comm: Communicator) -> None:
        self.comm = comm
        self.bytes_sent = 0

    def allreduce(self, vector: Array, tag: int) -> Task[None]:
        """Replace `vector` (b,) by its sum over the workers; collective."""
        yield from halving_doubling.allreduce(self.comm, vector, tag)
        self.bytes_sent += round(ring_factor(self.comm.size) * vector.nbytes)

    def reduce_in_group(self, vector: Array, group: int, tag: int) -> Task[None]:
        """On the leader of each `group` ranks, replace `vector` (b,) by their sum; collective."""
        members = within_group(self.comm, group)
        yield from tree.reduce(members, vector, tag)
        if members.rank > 0:
            self.bytes_sent += vector.nbytes
