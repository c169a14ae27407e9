"""Timelines of computation and communication under every schedule, simulated and measured.

model.py defines the runs, bars.py records their events and converts them to bars, and
`bench.report.timelines` draws them.
"""

from collections.abc import Iterator
from functools import partial
from typing import TYPE_CHECKING

from bench.harness.jobs import exposed_fraction
from bench.harness.timelines.bars import Timeline, TracingCommunicator, timeline
from bench.harness.timelines.model import WORKERS, schedule_runs
from mpiddl.comm.engine import Engine
from mpiddl.comm.simulated import Network, Simulator, Span
from mpiddl.train import Run, rank_program

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator


# The MPI runs are sized for a link slower than shared memory, which keeps the vectors short and
# the memory use of their two ranks low.
SLOW_LINK = Network(1e-4, 2e-8)


def timelines(comm: MPICommunicator, network: Network) -> list[Timeline]:
    """Return the timelines of all schedules on rank 0, none elsewhere; collective.

    On a single rank they are simulated only.
    """
    results: list[Timeline] = []
    if comm.rank == 0:
        for name, run in schedule_runs(network).items():
            results.append(simulated_timeline(name, run, network))
    if comm.size < WORKERS:
        return results
    comm.rendezvous()
    with comm.split(int(comm.rank >= WORKERS)) as group:
        if comm.rank < WORKERS:
            for name, run in schedule_runs(SLOW_LINK).items():
                results += _timeline_under_mpi(name, run, group)
    comm.rendezvous()
    return results


def simulated_timeline(name: str, run: Run, network: Network) -> Timeline:
    """Return the simulated timeline of `run`."""
    spans: list[Span] = []
    results = Simulator(run.ranks, network, trace=spans).run(partial(rank_program, run))
    exposed = exposed_fraction((result.exposed_seconds, result.train_seconds) for result in results)
    return timeline(name, run, "simulator", spans, exposed)


def _timeline_under_mpi(name: str, run: Run, comm: MPICommunicator) -> Iterator[Timeline]:
    traced = TracingCommunicator(comm)
    engine = Engine(traced)
    result = engine.run(rank_program(run, traced, engine))
    gathered = comm.gather((traced.spans, (result.exposed_seconds, result.train_seconds)))
    if gathered is not None:
        spans = [span for rank_spans, _ in gathered for span in rank_spans]
        yield timeline(name, run, "mpi", spans, exposed_fraction(times for _, times in gathered))
