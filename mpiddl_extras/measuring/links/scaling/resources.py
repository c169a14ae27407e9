"""Measure what the job has: its hosts, their links, and each rank's share of cores and memory.

Emulated hosts and containers each report the whole machine as their own. So the share of a core is
timed rather than counted, and memory is divided among all ranks that run on one kernel.

A Slurm job's memory limit counts only where Slurm enforces it with a cgroup.
"""

import platform
import resource
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from time import perf_counter, process_time
from typing import TYPE_CHECKING, cast

from bench.harness.network import measure_machine
from bench.perfmodel.machine import MachineCosts, Timing, barrier
from mpiddl.comm.mpi import MPICommunicator
from mpiddl.comm.simulated import Network
from mpiddl.errors import ConfigurationError
from mpiddl.system.host_memory import free_bytes, process_sizes
from mpiddl_extras.measuring.links.scaling.plan import MIN_SCALE, Resources, scale_that_fits

if TYPE_CHECKING:
    from mpi4py import MPI

SPIN_SECONDS = 1.0  # many time slices, and several periods of a container's CPU quota
MAX_SPREAD = 2.0  # between the ends of a speed's confidence interval; idle cores give about 1.2
BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
ROOT_BYTES = 200e6  # that rank 0 still needs, for SciPy and Matplotlib
RANK_BYTES = 60e6  # that every rank still needs: MPI's buffers, and what malloc retains
PROCESS_LIMITS = {"VmSize": resource.RLIMIT_AS, "VmData": resource.RLIMIT_DATA}  # ulimit -v, -d


@contextmanager
def by_host(comm: MPICommunicator) -> Iterator[MPICommunicator]:
    """Yield `comm` with the ranks of each host consecutive; rank 0 stays; collective."""
    comm.rendezvous()
    host = comm.hosts[comm.rank]
    raw = cast("MPI.Intracomm", comm._raw.Split(0, key=host))  # equal keys keep their order
    with MPICommunicator(raw) as ordered:
        yield ordered
    raw.Free()


def is_used(comm: MPICommunicator, server_hosts: int) -> bool:
    """Return whether this rank takes part: of the last `server_hosts` hosts, only the first do.

    The ranks must be ordered by host. Raises ConfigurationError if no host is left for workers.
    """
    hosts = list(dict.fromkeys(comm.hosts))
    if server_hosts >= len(hosts):
        raise ConfigurationError(
            f"--server-hosts {server_hosts} needs at least {server_hosts + 1} hosts, so that one "
            f"is left for the workers, but this job has {len(hosts)}: start it on more hosts, or "
            "omit the option"
        )

    host = comm.hosts[comm.rank]
    has_workers = hosts.index(host) < len(hosts) - server_hosts
    return has_workers or comm.hosts.index(host) == comm.rank


def measure_resources(comm: MPICommunicator, server_hosts: int = 0) -> Resources:
    """Return the same resources on all ranks, which must be ordered by host; collective.

    The last `server_hosts` ranks are servers, each on a host of its own.
    """
    memory = memory_per_rank(comm)
    scale_that_fits(memory, MIN_SCALE)  # since measuring a link takes memory too

    on_first_host = comm.hosts.count(0)
    within = _link(comm, on_first_host) if on_first_host > 1 else None
    between = _link(comm, comm.size) if on_first_host < comm.size else None
    slowest = between or within
    return Resources(
        hosts=tuple(comm.hosts[: comm.size - server_hosts]),
        within_host=_network(within) if within else None,
        between_hosts=_network(between) if between else None,
        ranks_per_core=ranks_per_core(comm),
        free_bytes=memory,
        is_speed_uncertain=slowest is not None and _is_uncertain(slowest.beta),
        server_hosts=server_hosts,
    )


def _network(costs: MachineCosts) -> Network:
    return Network(costs.alpha.value, costs.beta.value, costs.gamma.value)


def _is_uncertain(timing: Timing) -> bool:
    return timing.high > MAX_SPREAD * timing.low


def _link(comm: MPICommunicator, ranks: int) -> MachineCosts:
    """Return the link between the first and the last of the first `ranks`; collective."""
    machine: MachineCosts | ConfigurationError | None = None
    with comm.split(int(comm.rank < ranks)) as group:
        if comm.rank < ranks:
            try:
                machine = measure_machine(group)
            except ConfigurationError as error:  # which the other ranks must raise too
                machine = error

    measured: MachineCosts | ConfigurationError = comm.allgather(machine)[0]
    if isinstance(measured, ConfigurationError):
        raise measured
    return measured


def ranks_per_core(comm: MPICommunicator) -> float:
    """Return how many times slower the busiest host's ranks run if all compute; collective."""
    barrier(comm)
    began = perf_counter()
    cpu_began = process_time()
    while (elapsed := perf_counter() - began) < SPIN_SECONDS:
        pass
    shares = comm.allgather((process_time() - cpu_began) / elapsed)

    cores = dict.fromkeys(comm.hosts, 0.0)
    for host, share in zip(comm.hosts, shares, strict=True):
        cores[host] += share
    return max(ranks / cores[host] for host, ranks in Counter(comm.hosts).items())


def memory_per_rank(comm: MPICommunicator) -> float:
    """Return the bytes that every rank can spend on vectors; collective."""
    kernel = BOOT_ID.read_text("utf-8") if BOOT_ID.exists() else platform.node()
    neighbours = comm.allgather(kernel).count(kernel)
    available = [(free_bytes() - ROOT_BYTES) / neighbours]

    used = process_sizes()
    for name, kind in PROCESS_LIMITS.items():
        limit, _ = resource.getrlimit(kind)
        if limit != resource.RLIM_INFINITY:
            available.append(limit - used.get(name, 0) - ROOT_BYTES)
    return float(min(comm.allgather(min(available)))) - RANK_BYTES
