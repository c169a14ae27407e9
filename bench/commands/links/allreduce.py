"""Compare all-reduce times with the bandwidth lower bound, the cost model and MPI_Allreduce.

Bound   An all-reduce of N bytes takes at least 2 (hosts-1)/hosts N beta, regardless of the number
        of ranks per host and of how they communicate within it.
Model   `theory.cost`, with free intra-host communication. Halving-doubling (nearest ranks first)
        and the hierarchical all-reduce then cost the same as with one rank per host.
Groups  One rank per host; all ranks of the first two hosts; all ranks. Emulated hosts share cores,
        so the last group is checked only on long vectors, where the links are the bottleneck.
Limits  At most `MOST` times the bound. A time below the bound means that beta was overestimated.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, NamedTuple

import numpy as np

from bench.commands.links.hosts import Site
from bench.commands.speed.collectives import BLOCKING, Case, seconds
from bench.commands.speed.measure import Measure, of_repetitions
from bench.harness.network import machine_of
from bench.perfmodel.machine import Machine

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator


CASES = (Case(1 << 20, np.float32, 5, 9), Case(16 << 20, np.float32, 1, 5))
LONG = 8 << 20  # bytes from which links, rather than shared cores, are the bottleneck
MOST, TRUE = 1.25, 0.95  # upper and lower limit, relative to the lower bound
AUTO = {Site(2, 2): 1.15}  # tighter limits for `auto` on long vectors
FAR = " ~"  # marks predictions extrapolated beyond the largest message timed


class Crew(NamedTuple):
    """A group of ranks, the algorithms it runs, and the smallest size checked (`judged`)."""

    place: Site
    ranks: range
    names: tuple[str, ...]
    judged: int = 0


def crews(place: Site) -> Iterator[Crew]:
    """Yield the groups of ranks to benchmark."""
    hosts, ranks = place
    yield Crew(Site(hosts, 1), range(0, hosts * ranks, ranks), ("ring", "halving_doubling"))
    if ranks > 1:
        both = f"hierarchical:{ranks}", "halving_doubling"
        yield Crew(Site(2, ranks), range(2 * ranks), both)
        if hosts > 2:
            yield Crew(place, range(hosts * ranks), both, judged=LONG)


def least(nbytes: int, place: Site, machine: Machine) -> float:
    """Return the lower bound on the time of an all-reduce of `nbytes`."""
    return 2 * (place.hosts - 1) / place.hosts * nbytes * machine.beta.value


def sums(comm: MPICommunicator, place: Site, _: Machine) -> Iterator[Measure]:
    """Time all-reduces in every group and yield the results on rank 0; collective."""
    for crew in crews(place):
        among = comm.rank in crew.ranks
        with comm.split(int(among)) as group:
            if among:  # the others sleep
                machine = machine_of(group)
                for case in CASES:
                    yield from taken(group, crew, case, machine)
        comm.rendezvous()


def automatic(comm: MPICommunicator, place: Site, machine: Machine) -> Iterator[Measure]:
    """Time `auto` on all ranks and yield the results on rank 0; collective."""
    for case in CASES:
        if found := seconds(comm, case, ["auto"]):
            what, each = f"auto, {case.nbytes >> 20} MB, {place}", found["auto"] / case.calls
            most = AUTO.get(place, MOST) if case.nbytes >= LONG else None
            floor = least(case.nbytes, place, machine)
            yield of_repetitions(what, "ms", 1e3 * each)
            yield of_repetitions(what, "x lower bound", each / floor, most)
            yield of_repetitions(what, "x as fast as MPI", found[BLOCKING] / found["auto"])


def taken(comm: MPICommunicator, crew: Crew, case: Case, machine: Machine) -> Iterator[Measure]:
    """Time all-reduces in the group `crew` and yield the results on rank 0; collective."""
    found = seconds(comm, case, crew.names)
    if found is None:
        return
    floor = least(case.nbytes, crew.place, machine) * case.calls
    pieces = 2 * crew.place.hosts
    # seconds per message (al), per byte sent (be) and per byte added (ga)
    symbols = {"al": machine.alpha.value, "be": machine.beta.value, "ga": machine.gamma.value}
    where = f"{case.nbytes >> 20} MB, {crew.place}"
    for name in crew.names:
        what, most = f"{name}, {where}", MOST if case.nbytes >= crew.judged else None
        yield of_repetitions(what, "x lower bound", found[name] / floor, most)
        predicted = _model("ring" if name == "ring" else "halving_doubling", crew, case, symbols)
        unit = "x predicted" + FAR * machine.extrapolated(case.nbytes / pieces)
        yield of_repetitions(what, unit, found[name] / case.calls / predicted)
        yield of_repetitions(what, "x as fast as MPI", found[BLOCKING] / found[name])
    fastest = np.min([found[name] for name in crew.names], axis=0) / floor
    yield of_repetitions(f"the fastest, {where}", "x lower bound", fastest, TRUE, at_least=True)


def _model(name: str, crew: Crew, case: Case, symbols: dict[str, float]) -> float:
    from theory.cost import ALLREDUCE

    return ALLREDUCE[name].at(n=crew.place.hosts, b=case.nbytes // 4, w=4, **symbols).time
