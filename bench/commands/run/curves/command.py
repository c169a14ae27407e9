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

from bench.commands.run.curves.law_runs import execute
from bench.commands.run.curves.study import Plan, Study, study
from bench.commands.run.curves.tables import Table, default_entries, default_steps, problem_options
from bench.harness.device import require_device
from bench.harness.jobs import Execution, Job
from bench.harness.root import from_root
from bench.harness.runner import JobRunner
from bench.harness.sweep import round_up
from bench.harness.variants import DEFAULT_PROBLEMS, Entry, resolve_free_density
from bench.inputs.dataset import Dataset
from bench.options import Options
from bench.perfmodel.cluster import Preset
from mpiddl import stragglers
from mpiddl.errors import ConfigurationError
from mpiddl.problems import problems
from mpiddl.registry import unknown_message

if TYPE_CHECKING:
    from bench.commands.run.curves.results import Results
    from mpiddl.comm.mpi import MPICommunicator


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


def _step_size(table: Table, entries: Sequence[Entry]) -> float:
    from bench.commands.run.curves.planning import table_step_size  # imports SymPy

    return table_step_size(table, entries)


def select_rows(
    comm: MPICommunicator, options: Options, network: Preset
) -> tuple[list[tuple[Table, Entry]], list[str]]:
    """Return all rows, and notices about the data and about omitted variants; collective.

    An unreadable file, or a requested variant that cannot run, raises on all ranks.
    """
    compute = GRADIENT_SECONDS if options.compute is None else options.compute
    straggler_model = options.run_stragglers or f"lognormal:{compute!r},sigma=1"
    compute_times = stragglers.parse(straggler_model, options.seed)
    seconds = compute_times.model.mean
    rows, notices, omitted = list[tuple[Table, Entry]](), list[str](), dict[str, list[str]]()
    for source in from_root(comm, partial(_sources, options)):
        notices += getattr(source, "notices", ())
        settings = from_root(comm, partial(problem_options, source, comm.size, options.sharding))
        table = Table(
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
        requested = from_root(
            comm, partial(resolve_free_density, options.entries, problem, seconds, table.network)
        )
        entries = []
        for entry in requested or default_entries(table.linear, options.quick):
            try:
                table.job(entry, 1.0).run.check(comm.size)
                entries.append(entry)
            except ConfigurationError as error:
                if requested:
                    raise
                omitted.setdefault(str(error), []).append(entry.name)
        table.steps = round_up(options.steps or default_steps(table.linear, options.quick), entries)
        if options.steps not in (None, table.steps):
            notices.append(f"--steps {options.steps} is rounded up to whole rounds: {table.steps}")
        table.step_size = from_root(comm, partial(_step_size, table, entries))
        rows += [(table, entry) for entry in entries]
    for reason, names in omitted.items():
        notices.append(f"left out: {', '.join(dict.fromkeys(names))}: {reason}")
    return rows, [*dict.fromkeys(notices)]


def train_rows(
    runner: JobRunner, rows: Sequence[tuple[Table, Entry]], results: Results | None
) -> None:
    """Study, train and judge all rows; `results` is None on ranks other than 0; collective."""
    comm, progress = runner.comm, runner.progress
    cores = from_root(comm, lambda: round(comm.size / comm.ranks_per_core))
    first_size, size = min(comm.size, cores), min(comm.size, ROWS_PER_CORE * cores)
    waves = [rows[:first_size], *(rows[k : k + size] for k in range(first_size, len(rows), size))]
    trained: list[tuple[Table, Plan, Study, Job, Execution]] = []

    def plan(wave: Sequence[tuple[Table, Entry]]) -> list[Plan]:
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
        my_study = study(wave[my_row][0], next_plans[my_row]) if my_row < len(wave) else None
        plans, next_plans = next_plans, plan(next_wave)
        step_sizes, studies = comm.allgather(my_study and my_study.step_size), comm.gather(my_study)
        for k, (table, entry) in enumerate(wave):
            job = table.job(entry, step_sizes[-1 - k])
            mpi_result = runner.under_mpi(job)
            if studies is not None and mpi_result is not None:
                trained.append((table, plans[k], studies[-1 - k], job, mpi_result))
        if wave is waves[0] or wave is waves[-1]:
            judge()


def measure_laws(runner: JobRunner, table: Table, results: Results | None) -> None:
    """Measure and judge the laws on a linear problem; collective."""
    runner.progress.clear()
    planned = from_root(runner.comm, lambda: results.plan_laws(table) if results else {})
    for name, runs in planned.items():
        samples = [execute(runner.comm, table, run) for run in runs]
        if results is not None:
            results.add_law(table, name, runs, samples)
