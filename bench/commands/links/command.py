"""The `links` command: run the measurements, print them and check their limits."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from bench.commands.links import PARTS
from bench.commands.links.advised import advised
from bench.commands.links.allreduce import FAR, automatic, sums
from bench.commands.links.compression import words
from bench.commands.links.counters import certified
from bench.commands.links.hosts import Site, site
from bench.commands.links.overlap import overlap
from bench.commands.speed.command import conclude
from bench.commands.speed.measure import Measure
from bench.harness.header import opening
from bench.harness.network import machine_of
from bench.harness.root import refuse_together
from bench.options import Options
from bench.perfmodel.machine import Machine
from mpiddl.comm.mpi import MPICommunicator

Part = Callable[[MPICommunicator, Site, Machine], Iterator[Measure]]


def _one_rank_per_host(part: Part) -> Part:
    """Wrap `part` to run on one rank per host after remeasuring the network; the others sleep."""

    def measure(comm: MPICommunicator, place: Site, _: Machine) -> Iterator[Measure]:
        with comm.split(comm.rank % place.ranks) as group:
            if comm.rank % place.ranks == 0:
                yield from part(group, place, machine_of(group))
        comm.rendezvous()

    return measure


MEASURE: dict[str, Part] = {
    "bytes": lambda comm, place, _: certified(comm, place),
    "sums": sums,
    "auto": automatic,
    "overlap": _one_rank_per_host(overlap),
    "advice": _one_rank_per_host(advised),
    "words": lambda comm, place, _: words(comm, place),
}


def links(options: Options) -> None:
    """Benchmark the links between hosts; collective.

    Raises
    ------
    ConfigurationError
        On all ranks, if there is only one host or the output file cannot be written.
    SystemExit
        With code 1 on rank 0, if a check fails.
    """
    with MPICommunicator() as comm:
        refuse_together(comm, options.out, file=True)
        place = site(comm)
        console, environment = opening(comm)  # prints the header; console is None except on rank 0
        machine, parts = machine_of(comm), options.only or PARTS
        measures = [one for name in parts for one in MEASURE[name](comm, place, machine)]
    if console is None:
        return
    each = f"{place.hosts} hosts with {place.ranks} rank{'s' * (place.ranks > 1)} each"
    console.print(f"\n{each}; {machine}", markup=False)
    if any(one.unit.endswith(FAR) for one in measures):
        console.print("~ extrapolated beyond the largest message timed", markup=False)
    if {"sums", "auto"} & {*parts}:
        console.print("A x B: all-reduce over A hosts with B ranks each", markup=False)
    conclude(console, environment, comm.size, measures, 1, options.out)
