"""The scaling laws on all ranks: MPI runs on each linear problem, judged by a pool of ranks."""

from dataclasses import replace
from functools import partial
from itertools import groupby, islice

from bench.harness.pool import map_on_ranks
from bench.harness.root import from_root
from bench.harness.runner import JobRunner
from bench.harness.variants import DEFAULT_PROBLEMS
from bench.laws.runs import LawRun, run_law
from bench.predictions.selection import select_rows
from bench.predictions.tables import ProblemTable
from bench.question import Experiment, Request
from mpiddl.errors import ConfigurationError
lazy from bench.laws.judging import judge_law, plan_laws
lazy from bench.laws.output import Output
lazy from bench.laws.record import LawRecord
lazy from mpiddl.arrays import Array


def _plan_laws(table: ProblemTable) -> tuple[dict[str, list[LawRun]], dict[str, str]]:
    return plan_laws(table)


def measure_laws(runner: JobRunner, table: ProblemTable, output: Output | None) -> None:
    """Measure and judge the laws on a linear problem; collective."""
    comm = runner.comm
    progress = runner.progress
    planned, left_out = from_root(comm, partial(_plan_laws, table))

    def judge(task: tuple[str, list[Array]]) -> LawRecord:
        name, samples = task
        return judge_law(table, name, planned[name], samples)

    if planned:
        progress.stage("MPI runs of the laws", sum(map(len, planned.values())))

    # Laws run together, and share their waiting. But one on two ranks mostly computes, and the
    # other runs would poll for as long as it lasts.
    tasks = []
    for _, group in groupby(planned, key=lambda name: planned[name][-1].workers > 2):
        names = [*group]
        runs = [run for name in names for run in planned[name]]
        samples = iter(run_law(comm, table, runs, progress))
        tasks += [(name, [*islice(samples, len(planned[name]))]) for name in names]
    laws = map_on_ranks(comm, judge, tasks)
    if output is not None:
        output.add(table.name, left_out, laws)


def prepare(request: Request) -> Experiment:
    """Choose the linear problems of the run, and set them up if need be; collective."""
    options = request.options
    tables = request.tables
    if not tables:
        rows, _ = select_rows(request.comm, replace(options, variant_specs=()), request.network)
        tables = [*dict.fromkeys(table for table, _ in rows)]
    linear = [table for table in tables if table.is_linear]
    if not linear and options.only:
        raise ConfigurationError(
            f"the laws are measured on linear models: use --problem {DEFAULT_PROBLEMS[0]}, or a "
            "data file"
        )

    def measure(runner: JobRunner, output: Output | None) -> None:
        for table in linear:
            measure_laws(runner, table, output)
        if output is not None and not linear:
            output.printer.text("The scaling laws are for linear models only.")

    return Experiment(measure)
