"""The sequence of the default `bench run`, on all ranks.

Rows are processed in waves. Rank 0 plans the rows of a wave, several ranks study one each, and then
all ranks train each row under MPI. While a wave is studied, rank 0 judges and prints the last one
and plans the next.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from bench.commands.run.curves import tables
from bench.commands.run.curves.law_runs import run_law
from bench.commands.run.curves.study import VariantPlan, VariantStudy, run_study
from bench.commands.run.curves.tables import ProblemTable
from bench.harness.device import require_device
from bench.harness.jobs import Execution, Job
from bench.harness.root import from_root
from bench.harness.runner import JobRunner
from bench.harness.sweep import round_up
from bench.harness.variants import DEFAULT_PROBLEMS, VariantSpec, resolve_auto_density
from bench.inputs.dataset import Dataset
from bench.options import Options
from bench.perfmodel.cluster import NamedNetwork
from mpiddl import stragglers
from mpiddl.errors import ConfigurationError
from mpiddl.problems import problems
from mpiddl.registry import unknown_message

if TYPE_CHECKING:
    from bench.commands.run.curves.results import ResultCollector
    from mpiddl.comm.mpi import MPICommunicator


Row = tuple[ProblemTable, VariantSpec]
GRADIENT_SECONDS = 1e-3
ROWS_PER_CORE = 3  # in a wave: enough to balance the load, few enough for early results


def _sources(options: Options) -> list[str | Dataset]:
    """Return the registered names and the data sets that --problem gives; rank 0."""
    from bench.inputs.datasets import read

    sources: dict[str, str | Dataset] = {}
    for text in options.problems or DEFAULT_PROBLEMS:
        if text in problems:
            sources[text] = text
            continue
        if text.isidentifier() and not Path(text).exists():
            cause = unknown_message("problem", text, problems)
            raise ConfigurationError(f"{cause}; or name a data file")
        data = read(Path(text), options.label, options.loss, options.missing)
        if data.name in sources or data.name in problems:
            data = replace(data, name=f"{data.name}-{len(sources) + 1}")
        sources[data.name] = data
    return [*sources.values()]


def _step_size(table: ProblemTable, specs: Sequence[VariantSpec]) -> float:
    from bench.commands.run.curves.planning import table_step_size  # imports SymPy

    return table_step_size(table, specs)


def select_rows(
    comm: MPICommunicator, options: Options, network: NamedNetwork
) -> tuple[list[Row], list[str]]:
    """Return all rows, and notices about the data and about omitted variants; collective.

    An unreadable file, or a requested variant that cannot run, raises on all ranks.
    """
    compute = GRADIENT_SECONDS if options.compute is None else options.compute
    straggler_model = options.run_stragglers or f"lognormal:{compute!r},sigma=1"
    compute_times = stragglers.parse(straggler_model, options.seed)
    seconds = compute_times.model.mean
    rows, notices, omitted = list[Row](), list[str](), dict[str, list[str]]()
    for source in from_root(comm, partial(_sources, options)):
        notices += getattr(source, "notices", ())
        choose = partial(tables.problem_options, source, comm.size, options.sharding)
        settings = from_root(comm, choose)
        table = ProblemTable(
            source,
            settings,
            comm.size,
            options.seed,
            network.network,
            compute_times,
            steps=1,
            quick=options.quick,
            device=options.device,
        )
        problem = table.problem()
        require_device(comm, table.device, problem)
        resolve = partial(resolve_auto_density, options.variant_specs, problem, seconds)
        requested = from_root(comm, partial(resolve, table.network))
        specs = []
        for spec in requested or tables.default_specs(table.is_linear, options.quick):
            try:
                table.job(spec, 1.0).run.check(comm.size)
                specs.append(spec)
            except ConfigurationError as error:
                if requested:
                    raise
                omitted.setdefault(str(error), []).append(spec.name)
        steps = options.steps or tables.default_steps(table.is_linear, options.quick)
        table.steps = round_up(steps, specs)
        if options.steps not in (None, table.steps):
            notices.append(f"--steps {options.steps} is rounded up to whole rounds: {table.steps}")
        table.step_size = from_root(comm, partial(_step_size, table, specs))
        rows += [(table, spec) for spec in specs]
    for reason, names in omitted.items():
        notices.append(f"left out: {', '.join(dict.fromkeys(names))}: {reason}")
    return rows, [*dict.fromkeys(notices)]


def train_rows(runner: JobRunner, rows: Sequence[Row], results: ResultCollector | None) -> None:
    """Study, train and judge all rows; `results` is None on ranks other than 0; collective."""
    comm, progress = runner.comm, runner.progress
    cores = from_root(comm, lambda: round(comm.size / comm.ranks_per_core))
    first_size, size = min(comm.size, cores), min(comm.size, ROWS_PER_CORE * cores)
    waves = [rows[:first_size], *(rows[k : k + size] for k in range(first_size, len(rows), size))]
    trained: list[tuple[ProblemTable, VariantPlan, VariantStudy, Job, Execution]] = []

    def plan(wave: Sequence[Row]) -> list[VariantPlan]:
        return from_root(comm, lambda: results.plan(wave) if results else [])

    def judge() -> None:
        while results is not None and trained:
            progress.clear()
            outcome = results.add(*trained.pop(0))
            runner.outcomes[outcome.job.key] = outcome
            progress.advance()
        progress.estimate()

    progress.stage("checking rows", len(rows))
    # Rows are assigned from the last rank down, since rank 0 also plans and judges.
    next_plans, my_row = plan(waves[0]), comm.size - 1 - comm.rank
    for wave, next_wave in zip(waves, [*waves[1:], ()], strict=True):
        judge()
        my_study = run_study(wave[my_row][0], next_plans[my_row]) if my_row < len(wave) else None
        plans, next_plans = next_plans, plan(next_wave)
        step_sizes, studies = comm.allgather(my_study and my_study.step_size), comm.gather(my_study)
        for k, (table, spec) in enumerate(wave):
            job = table.job(spec, step_sizes[-1 - k])
            mpi_result = runner.under_mpi(job)
            if studies is not None and mpi_result is not None:
                trained.append((table, plans[k], studies[-1 - k], job, mpi_result))
        if wave is waves[0] or wave is waves[-1]:
            judge()


def measure_laws(runner: JobRunner, table: ProblemTable, results: ResultCollector | None) -> None:
    """Measure and judge the laws on a linear problem; collective."""
    runner.progress.clear()
    planned = from_root(runner.comm, lambda: results.plan_laws(table) if results else {})
    for name, runs in planned.items():
        samples = [run_law(runner.comm, table, run) for run in runs]
        if results is not None:
            results.add_law(table, name, runs, samples)
