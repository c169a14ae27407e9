"""The placement of ranks on hosts."""

import platform
from typing import TYPE_CHECKING, NamedTuple

from mpiddl.errors import ConfigurationError

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator


class Placement(NamedTuple):
    """The number of hosts and of consecutive ranks per host."""

    hosts: int
    per_host: int

    def __str__(self) -> str:
        return f"{self.hosts} x {self.per_host}"


def find_placement(comm: MPICommunicator) -> Placement:
    """Return the placement, which must be in equal blocks on two hosts or more; collective."""
    names = comm.allgather(platform.node())
    hosts = list(dict.fromkeys(names))
    ranks = len(names) // len(hosts)
    if len(hosts) == 1 or names != [host for host in hosts for _ in range(ranks)]:
        raise ConfigurationError(
            "links needs two hosts or more, each with the same number of consecutive ranks; got "
            f"{', '.join(names)}: run make cluster, or pass a host list to mpirun. --only scaling "
            "runs on any hosts"
        )
    return Placement(len(hosts), ranks)
