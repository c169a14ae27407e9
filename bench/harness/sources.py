"""Send the data sets that rank 0 has read to all ranks, with one copy on each host."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from bench.harness.root import from_root
from bench.harness.runner import release_memory
from bench.inputs.dataset import Dataset
from bench.inputs.memory import Host, hosts_of
from bench.inputs.sharing import host_communicator

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator


def shared_sources(
    comm: MPICommunicator, read: Callable[[Sequence[Host]], list[str | Dataset]]
) -> list[str | Dataset]:
    """Return the names and data sets that `read` gives on rank 0 for the hosts; collective."""
    hosts = hosts_of(comm)
    sources = list[str | Dataset]()

    def read_without_features() -> list[str | Dataset]:
        sources.extend(read(hosts))
        return [one if isinstance(one, str) else replace(one, features=None) for one in sources]

    headers = from_root(comm, read_without_features)
    if all(isinstance(header, str) for header in headers):
        return headers

    # Only the first rank of each host receives the features.
    host = host_communicator(comm)
    is_first = host is None or host.rank == 0
    if hosts[0].ranks < comm.size:
        with comm.split(int(is_first)) as first_ranks:
            if is_first:
                sources = from_root(first_ranks, sources.copy)
    if not is_first:
        sources = headers

    for source in sources:
        if isinstance(source, Dataset):
            source._share(host)
    release_memory()
    return sources
