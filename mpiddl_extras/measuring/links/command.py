"""The `links` command: run the measurements, print them and check their limits."""

from collections.abc import Callable, Iterator

from bench.harness.header import print_header
from bench.harness.network import measure_machine
from bench.harness.root import require_writable
from bench.output.numbers import count
from bench.perfmodel.machine import MachineCosts
from bench.schedules.table import print_schedules
from mpiddl.comm.mpi import MPICommunicator
from mpiddl.errors import ConfigurationError
from mpiddl_extras.measuring.links import CHECKS, SCALING
from mpiddl_extras.measuring.links.advised import time_advice
from mpiddl_extras.measuring.links.allreduce import EXTRAPOLATED, time_auto, time_fixed
from mpiddl_extras.measuring.links.compression import time_compression
from mpiddl_extras.measuring.links.counters import compare_byte_counts
from mpiddl_extras.measuring.links.hosts import Placement, find_placement
from mpiddl_extras.measuring.links.options import LinksOptions
from mpiddl_extras.measuring.links.overlap import TableMeasurement, other_link_notice, time_overlap
from mpiddl_extras.measuring.links.scaling.command import scaling
from mpiddl_extras.measuring.speed.command import report_measurements
from mpiddl_extras.measuring.speed.measure import Measurement

Check = Callable[[MPICommunicator, Placement, MachineCosts], Iterator[Measurement]]


def _one_rank_per_host(check: Check) -> Check:
    """Wrap `check` to run on one rank per host after remeasuring the network; the others sleep."""

    def measure(
        comm: MPICommunicator, placement: Placement, _: MachineCosts
    ) -> Iterator[Measurement]:
        with comm.split(comm.rank % placement.per_host) as group:
            if comm.rank % placement.per_host == 0:
                yield from check(group, placement, measure_machine(group))
        comm.rendezvous()

    return measure


RUNNERS: dict[str, Check] = {
    "bytes": lambda comm, placement, _: compare_byte_counts(comm, placement),
    "fixed": time_fixed,
    "auto": time_auto,
    "overlap": _one_rank_per_host(time_overlap),
    "advice": _one_rank_per_host(time_advice),
    "compression": lambda comm, placement, _: time_compression(comm, placement),
}


def links(options: LinksOptions) -> None:
    """Benchmark the links between hosts; rank 0 exits with code 1 if a check fails; collective."""
    if SCALING in options.only:
        scaling(options)
        return
    if options.like is not None:
        raise ConfigurationError(f"--like sizes the models of {SCALING}: add --only {SCALING}")
    if options.quick or options.server_hosts:
        flag = "--quick" if options.quick else "--server-hosts"
        raise ConfigurationError(f"{flag} is an option of {SCALING}: add --only {SCALING}")

    with MPICommunicator() as comm:
        require_writable(comm, options.out)
        placement = find_placement(comm)
        console, environment = print_header(comm)
        machine = measure_machine(comm)

        checks = options.only or CHECKS
        measurements: list[Measurement] = []
        for name in checks:
            measurements += RUNNERS[name](comm, placement, machine)
    if console is None:
        return
    hosts = f"{placement.hosts} hosts with {count(placement.per_host, 'rank')} each"
    console.print(f"\n{hosts}; {machine}", markup=False)
    if any(measurement.unit.endswith(EXTRAPOLATED) for measurement in measurements):
        console.print("~ extrapolated beyond the largest message timed", markup=False)
    if {"fixed", "auto"} & {*checks}:
        console.print("A x B: all-reduce over A hosts with B ranks each", markup=False)
    for measurement in measurements:
        if isinstance(measurement, TableMeasurement):
            print_schedules(console, measurement.schedules)
            for line in other_link_notice(measurement.schedules[0], machine):
                console.print(line, markup=False, soft_wrap=True)
    report_measurements(console, environment, comm.size, measurements, 1, options.out)
