"""Subgroup communicators, for running a collective on a subset of the ranks."""

from collections.abc import Sequence
from typing import Any, cast

from mpiddl.arrays import Array
from mpiddl.comm import Communicator, Request, Traffic
from mpiddl.comm.engine import Task


class _Subgroup:
    """The communicator methods that collectives use, with translated ranks."""

    def __init__(self, comm: Communicator, ranks: Sequence[int]) -> None:
        self._comm = comm
        self._ranks = ranks
        self.rank = ranks.index(comm.rank)
        self.size = len(ranks)
        self.add = comm.add

    @property
    def traffic(self) -> Traffic:
        return self._comm.traffic

    @property
    def staging(self) -> str:
        return getattr(self._comm, "staging", "")

    def isend(self, buf: Array, dest: int, tag: int = 0) -> Request:
        return self._comm.isend(buf, self._ranks[dest], tag)

    def irecv(self, buf: Array, source: int, tag: int = 0) -> Request:
        return self._comm.irecv(buf, self._ranks[source], tag)

    def emulate_compute(self, seconds: float, what: str = "computation") -> Request:
        return self._comm.emulate_compute(seconds, what)

    def now(self) -> float:
        return self._comm.now()

    def uncounted(self) -> Communicator:
        return subgroup(self._comm.uncounted(), self._ranks)

    def uncount_segments(self, peer: int, sent: int, received: int) -> None:
        cast(Any, self._comm).uncount_segments(self._ranks[peer], sent, received)

    def confirm_exchange(self, peer: int, tag: int) -> Task[None]:
        if hasattr(self._comm, "confirm_exchange"):
            yield from self._comm.confirm_exchange(self._ranks[peer], tag)


class _SubgroupWithHosts(_Subgroup):
    """A subgroup that also knows which of its ranks are on this host."""

    def __init__(self, comm: Communicator, ranks: Sequence[int]) -> None:
        super().__init__(comm, ranks)
        local = getattr(comm, "local_ranks", range(comm.size))  # simulated ranks have no hosts
        self.local_ranks = frozenset(index for index, rank in enumerate(ranks) if rank in local)


def subgroup_with_hosts(comm: Communicator, ranks: Sequence[int]) -> Communicator:
    """Like `subgroup`, with the attribute `local_ranks` of an MPI communicator."""
    return cast(Communicator, _SubgroupWithHosts(comm, ranks))


def subgroup(comm: Communicator, ranks: Sequence[int]) -> Communicator:
    """Return a communicator of `ranks`, numbered in that order; they must include this rank.

    Groups that run concurrent collectives with the same tag may have at most one rank in common.
    """
    return cast(Communicator, _Subgroup(comm, ranks))
