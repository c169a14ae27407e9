"""The MPI library's all-reduce, for comparison; not available in the simulator.

Idea    A single call. The library chooses the algorithm and the summation order, and its messages
        are not counted.
Cost    Depends on the library.
Source  MPI-3.1, MPI_Iallreduce.
"""

from typing import Protocol, cast

from mpiddl.arrays import Array
from mpiddl.comm import Communicator, Request
from mpiddl.comm.collectives import allreduces
from mpiddl.comm.engine import Task
from mpiddl.errors import ConfigurationError


class NativeCommunicator(Communicator, Protocol):
    """A communicator with a native all-reduce."""

    def iallreduce(self, x: Array) -> Request:
        """Start replacing x (b,) by the sum over all ranks."""


@allreduces.register("native")
def allreduce(comm: Communicator, x: Array, tag: int = 0) -> Task[None]:
    """Sum x (b,) over all ranks, in place; `tag` is unused, as MPI matches calls by order."""
    yield cast(NativeCommunicator, comm).iallreduce(x)


def require_tags(collective: str) -> None:
    """Raise ConfigurationError if `collective` is matched by call order rather than by tag."""
    if collective == "native":
        raise ConfigurationError(
            "native MPI all-reduces are matched by call order, but here buckets may start in any "
            "order: use a collective other than native"
        )
