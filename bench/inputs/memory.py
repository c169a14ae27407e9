"""Estimate the memory that a job needs for its data sets, before they are sent to the ranks.

A job is refused only if what it certainly needs does not fit. If its estimated peak may not fit, it
gets a warning. The fixed costs are measured: see "Memory of the bench" in docs/performance.md.

The ranks of a host share a data set if they can open each other's /proc files. A container for each
rank prevents that, as can happen with Apptainer. Each rank then needs up to 24 bytes for an entry.
"""

import socket
import sys
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, NamedTuple

from bench.inputs.dataset import Dataset
from bench.inputs.sharing import can_share, host_communicator
from mpiddl.errors import ConfigurationError
from mpiddl.system.host_memory import free_bytes, process_sizes
lazy from theory.curves.prediction import is_too_large

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator

ENTRY_BYTES = 8
DATA_COPIES = 3  # the features as read, the library's rows, and the reference's design matrix
UNSHARED_COPIES = 2  # on each rank that cannot share; only checkers add the design matrix
TEMPORARY_COPIES = 2  # of whatever matrix is being scaled, checked or multiplied
MARGIN = 1.25  # by which a peak may exceed its estimate

MIN_RANK_BYTES = 30e6  # Python, NumPy and MPI, before any training
RANK_BYTES = 44e6  # the same after training
CHECKER_BYTES = 115e6  # more on a rank that checks rows: SymPy, SciPy and the theorems
INDEX_BYTES = 40  # on a rank, for each row of the data: its label and its place in the shards

QUADRATURE_BYTES = 400  # of a prediction, for each row of the data
COVARIANCES_PER_WORKER = 10  # matrices (d, d) in a step of a prediction

LAW_GROUP_BYTES = 48e6  # on a rank, of the laws' runs that train at once; one run may need more
MODELS_IN_ALL_LAWS = 80_000  # that a rank trains or logs
MODELS_IN_LARGEST_LAW = 28_000  # the same in the largest run


class Host(NamedTuple):
    """The ranks of a job on one host, their cores, and the memory that they can have."""

    name: str
    ranks: int
    cores: int
    free_bytes: float
    shares_data: bool = True


class MemoryDemand(NamedTuple):
    """What decides the memory of a job."""

    datasets: Sequence[Dataset]
    workers: int
    variants: int
    has_laws: bool = True
    is_replicated: bool = False

    def minimum(self, host: Host) -> float:
        """Return the bytes without which the job cannot run on `host`."""
        return host.ranks * MIN_RANK_BYTES + self._data_bytes(host)

    def peak(self, host: Host) -> float:
        """Return the estimated bytes of all ranks of `host` at their peak."""
        rows = sum(len(data.labels) for data in self.datasets)
        checkers = min(host.ranks, host.cores, self.variants * len(self.datasets))
        lasting = self._data_bytes(host) + host.ranks * (RANK_BYTES + INDEX_BYTES * rows)
        design = 0 if host.shares_data else sum(data.features.nbytes for data in self.datasets)
        lasting += min(host.ranks, checkers + 1) * (CHECKER_BYTES + design)  # with rank 0
        return lasting + max(self._largest_phase(data, host, checkers) for data in self.datasets)

    def _data_bytes(self, host: Host) -> float:
        copies = DATA_COPIES if host.shares_data else host.ranks * UNSHARED_COPIES
        return float(copies * sum(data.features.nbytes for data in self.datasets))

    def _largest_phase(self, data: Dataset, host: Host, checkers: int) -> float:
        """Return the most bytes that are held for a while: to scale, check, predict or run laws."""
        scaling = TEMPORARY_COPIES * data.features.nbytes
        copies_of_row = self.workers if self.is_replicated else 1  # in all shards together
        check = scaling * copies_of_row / self.workers  # works on one shard at a time
        laws = 0.0

        # Large data have no predicted moments, and so no laws.
        outputs = int(data.labels.max()) + 1 if data.loss == "softmax" else 1
        d = (data.features.shape[1] + 1) * outputs
        model_bytes = ENTRY_BYTES * d
        rows = len(data.labels) * outputs * copies_of_row
        if not is_too_large(self.workers, d, rows):
            prediction = rows * (TEMPORARY_COPIES * model_bytes + QUADRATURE_BYTES)
            prediction += self.workers * COVARIANCES_PER_WORKER * d * model_bytes
            check = max(check, prediction)
            if self.has_laws:
                group = min(MODELS_IN_ALL_LAWS * model_bytes, LAW_GROUP_BYTES)
                laws = max(group, MODELS_IN_LARGEST_LAW * model_bytes)

        # At the end, rank 0 may try whether the other scaling of the features learns faster.
        return float(max(checkers * check, host.ranks * laws, scaling + check))


def hosts_of(comm: MPICommunicator) -> list[Host]:
    """Return the hosts, once for each of their ranks; collective."""
    name = socket.gethostname()
    held = process_sizes().get("RssAnon", 0)  # the estimates include it
    host = host_communicator(comm)
    if host is None:
        return comm.allgather(Host(name, ranks=1, cores=1, free_bytes=held + free_bytes()))

    available = sum(host.allgather(held)) + free_bytes()
    cores = round(host.size / comm.ranks_per_core)
    return comm.allgather(Host(name, host.size, cores, available, can_share(host)))


def require_memory_to_read(name: str, entries: int) -> None:
    """Raise ConfigurationError if this process cannot work on a matrix of so many `entries`."""
    needed = TEMPORARY_COPIES * ENTRY_BYTES * entries
    if needed > (free := free_bytes()):
        raise ConfigurationError(
            f"{name}: {entries:,} entries need at least {needed / 1e9:.3g} GB of memory, but "
            f"{free / 1e9:.3g} GB are free. Use a subset of the rows, or more memory."
        )


def check_memory(demand: MemoryDemand, hosts: Sequence[Host]) -> None:
    """Raise ConfigurationError if the job cannot fit on some host, and warn if it may not."""

    def too_small(needed: Callable[[Host], float]) -> Host | None:
        found = [host for host in hosts if needed(host) > host.free_bytes]
        return min(found, key=lambda host: host.free_bytes, default=None)

    if host := too_small(demand.minimum):
        raise ConfigurationError(_shortage(demand, host))
    if host := too_small(lambda host: MARGIN * demand.peak(host)):
        warning = f"warning: the job may run out of memory. {_shortage(demand, host)}"
        print(warning, file=sys.stderr, flush=True)  # now, since it may be killed before its header


def _shortage(demand: MemoryDemand, host: Host) -> str:
    """Return what the job needs on `host`, and how many ranks fit there with the margin."""
    remedy = "Use a subset of the rows, or more memory"
    for ranks in range(1, host.ranks):
        smaller = demand._replace(workers=demand.workers - host.ranks + ranks)
        if MARGIN * smaller.peak(host._replace(ranks=ranks)) <= host.free_bytes:
            remedy = f"Start at most {ranks} rank(s) on that host, or use a subset of the rows"

    names = ", ".join(data.name for data in demand.datasets)
    cause = "" if host.shares_data else " They cannot share the data, so each holds a copy."
    return (
        f"{names}: {host.ranks} rank(s) need about {demand.peak(host) / 1e9:.3g} GB of memory on "
        f"{host.name}, where {host.free_bytes / 1e9:.3g} GB are free.{cause} {remedy}."
    )
