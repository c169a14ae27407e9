"""The table of schedules in the main job: simulations that the ranks of a pool share."""

from bench.harness.pool import map_on_ranks
from bench.harness.runner import JobRunner
from bench.question import Experiment, Request
from mpiddl.comm.simulated import Network
lazy from bench.schedules.measuring import simulate_method
lazy from bench.schedules.methods import METHODS, Setting, columns
lazy from bench.schedules.output import Output
lazy from bench.schedules.table import ScheduleRecord

WORKERS = 4  # the messages to simulate grow with the square of this
QUICK_WORKERS = 2
# A ring of 4 then takes 1.5 ms to start. The survey assumed 0.5 to 4 ms between its 10 GbE hosts.
MESSAGE_SECONDS = 0.25e-3
LINK = Network(MESSAGE_SECONDS, 0.8e-6)  # for models with a thousandth of the entries


def simulations(workers: int) -> list[tuple[str, Setting]]:
    """Return the method and the setting of each cell of the table."""
    settings = columns(workers, LINK, dedicated_servers=True)
    return [(method, setting) for setting in settings for method in METHODS]


def _simulate(task: tuple[str, Setting]) -> ScheduleRecord:
    return simulate_method(*task)


def prepare(request: Request) -> Experiment:
    """Return the simulations, which have no input to check."""
    workers = QUICK_WORKERS if request.options.quick else WORKERS

    def measure(runner: JobRunner, output: Output | None) -> None:
        runner.progress.stage("simulating schedules", 1)
        tasks = [] if output is None else simulations(workers)
        records = map_on_ranks(runner.comm, _simulate, tasks)
        if output is not None:
            output.add(records)

    return Experiment(measure)
