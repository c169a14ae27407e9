"""Refuse a data set that the ranks of some host cannot hold, before it is sent to them."""

from __future__ import annotations

import socket
from collections.abc import Sequence
from typing import TYPE_CHECKING, NamedTuple

from mpiddl.errors import ConfigurationError
from mpiddl.system.host_memory import free_bytes

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator

ENTRY_BYTES = 8
# Copies of the data at a rank's peak. Each has the features, the standardised rows and a temporary.
# Rank 0 and one rank per core also hold those of the reference runs.
COPIES_TO_TRAIN = 3
COPIES_TO_CHECK = 4


class Host(NamedTuple):
    """The ranks of a job on one host, their cores, and the memory that is left for them."""

    name: str
    ranks: int
    cores: int
    free_bytes: float

    def needed_bytes(self, entries: int, ranks: int) -> int:
        """Return what `ranks` ranks need here for data of so many `entries`."""
        checking_ranks = min(ranks, self.cores + 1)
        return ENTRY_BYTES * entries * (COPIES_TO_TRAIN * ranks + COPIES_TO_CHECK * checking_ranks)


def this_process() -> Host:
    """Return the host of a job without other ranks."""
    return Host(socket.gethostname(), ranks=1, cores=1, free_bytes=free_bytes())


def hosts_of(comm: MPICommunicator) -> list[Host]:
    """Return the hosts, once for each of their ranks; collective."""
    own = this_process()
    if comm.size == 1:
        return [own]
    ranks = len(comm.local_ranks)
    return comm.allgather(own._replace(ranks=ranks, cores=round(ranks / comm.ranks_per_core)))


def require_memory(name: str, entries: int, hosts: Sequence[Host]) -> None:
    """Raise ConfigurationError, with the ranks that fit, if some host cannot hold the data."""

    def fitting_ranks(host: Host) -> int:
        counts = range(1, host.ranks + 1)
        return sum(host.needed_bytes(entries, ranks) <= host.free_bytes for ranks in counts)

    too_small = [host for host in hosts if fitting_ranks(host) < host.ranks]
    if not too_small:
        return

    host = min(too_small, key=fitting_ranks)
    remedy = "Use a subset of the rows, or more memory"
    if ranks := fitting_ranks(host):
        remedy = f"Start at most {ranks} rank(s) on that host, or use a subset of the rows"
    raise ConfigurationError(
        f"{name}: {entries:,} entries need {host.needed_bytes(entries, host.ranks) / 1e9:.3g} GB "
        f"of memory for {host.ranks} rank(s) on {host.name}, where "
        f"{host.free_bytes / 1e9:.3g} GB are free. {remedy}."
    )
