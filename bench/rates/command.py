"""The table of rates, on all ranks.

Rank 0 builds the theorems, and plans the runs of the library. Those of local SGD's leading term use
real ranks. A pool of ranks takes the others one at a time, and simulates them. It also compares the
library with each row's recursion. Rank 0 judges a row as soon as all its results have arrived.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import cast

from bench.harness.jobs import Job, Outcome, Outcomes
from bench.harness.pool import rank_pool
from bench.harness.root import from_root
from bench.harness.runner import JobRunner, simulate_job
from bench.output.schema import LEADING, ExponentRecord
from bench.question import Experiment, Request
from bench.rates.bound_runs import BoundMeasurement, simulate_bound_run
from bench.rates.experiments import EXPERIMENTS, MIN_MPI_WORKERS, MPI_ROW, on_ranks
from bench.rates.methods import MANY_WORKERS, METHODS, QUICK_METHODS, Method
from bench.rates.training import (
    Measurement,
    Training,
    simulate_training,
    train_under_mpi,
)
lazy from bench.predictions.checks import Check
lazy from bench.rates.judging import RowStudy
lazy from bench.rates.output import Output
lazy from bench.rates.recursions import check_library

MAX_RANKS = MANY_WORKERS + 1  # of a short run, with its server
type Result = Measurement | BoundMeasurement | dict[str, Check]
type Task = Callable[[], Result]


def library_jobs(methods: Sequence[Method], seed: int, ranks: int) -> list[Job]:
    """Return a short job for each setting. One that needs more than `ranks` is only simulated."""
    jobs = []
    for method in methods:
        for setting in method.settings:
            run = setting.library_run(seed)
            jobs.append(Job(setting, run, mpi=run.ranks <= ranks))
    return jobs


def plan_row(method: Method, seed: int, ranks: int = 1) -> RowStudy:
    """Return the theorems and the trainings of a row, in a job of that many ranks."""
    experiments = EXPERIMENTS[method.name]
    if method.name == MPI_ROW and ranks >= MIN_MPI_WORKERS:
        experiments = tuple(
            on_ranks(experiment, ranks) if LEADING in experiment.terms else experiment
            for experiment in experiments
        )
    return RowStudy(method, experiments, seed)


def measure_rates(runner: JobRunner, output: Output | None, seed: int, quick: bool) -> None:
    """Measure and judge all rows; `output` is None on ranks other than 0; collective."""
    comm = runner.comm
    runner.progress.stage("measuring rates", 1)
    methods = [method for method in METHODS if not quick or method.name in QUICK_METHODS]

    # Only the first ranks make the short runs. Sharing them among more would cost more.
    short_runs: Outcomes = {}
    is_idle = comm.rank >= MAX_RANKS
    with comm.split(int(is_idle)) as first_ranks:
        if not is_idle:
            jobs = library_jobs(methods, seed, first_ranks.size)
            short_runs = JobRunner(first_ranks, runner.progress).run("rates", jobs)

    runner.progress.stage("measuring rates", len(methods))
    studies = [plan_row(method, seed, comm.size) for method in methods if comm.rank == 0]
    planned = [training for study in studies for training in study.trainings if training.under_mpi]
    under_mpi = train_under_mpi(comm, from_root(comm, lambda: planned))

    with rank_pool(comm, _call) as pool:
        if output is not None:
            finished = pool.map(task for study in studies for task in _tasks(study, short_runs))
            for study in studies:
                output.add(_judge(study, finished, short_runs, under_mpi))
                runner.progress.advance()
            runner.progress.clear()
            output.end_table()


def measure_without_mpi(method: Method, seed: int) -> list[ExponentRecord]:
    """Return the exponents of one row, in one process and with the library in the simulator."""
    short_runs = {
        job.key: Outcome.of(job, simulate_job(job), under_mpi=None, replay=None)
        for job in library_jobs([method], seed, ranks=0)
    }
    study = plan_row(method, seed)
    return _judge(study, map(_call, _tasks(study, short_runs)), short_runs, under_mpi={})


def _simulated(study: RowStudy) -> list[Training]:
    return [training for training in study.trainings if not training.under_mpi]


def _tasks(study: RowStudy, short_runs: Outcomes) -> list[Task]:
    """Return the work of a row that needs only one process."""
    own_runs = {setting: short_runs[setting] for setting in study.method.settings}
    return [
        *(partial(simulate_training, training) for training in _simulated(study)),
        *(partial(simulate_bound_run, run) for run in study.bound_runs),
        partial(check_library, study.method, own_runs, study.seed),
    ]


def _call(task: Task) -> Result:
    return task()


def _judge(
    study: RowStudy,
    finished: Iterator[Result],
    short_runs: Outcomes,
    under_mpi: Mapping[Training, Measurement],
) -> list[ExponentRecord]:
    """Take the results of a row's `_tasks` from `finished`, and return its exponents."""
    simulated = {training: cast(Measurement, next(finished)) for training in _simulated(study)}
    bounds = study.bounds({run: cast(BoundMeasurement, next(finished)) for run in study.bound_runs})
    reference_checks = cast("dict[str, Check]", next(finished))

    bases = (base for _, base, _ in study.method.comparisons)
    all_used_mpi = all(short_runs[base].mpi_curve is not None for base in bases)
    library_backend = "mpi" if all_used_mpi else "simulator"
    return study.judge({**under_mpi, **simulated}, bounds, reference_checks, library_backend)


def prepare(request: Request) -> Experiment:
    """Return the measurements, which have no input to check."""
    options = request.options
    return Experiment(partial(measure_rates, seed=options.seed, quick=options.quick))
