"""The sequence of the default run, on all ranks.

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

from bench.curves.study import Plan, Study, study
from bench.curves.tables import Table, default_entries, default_steps, problem_options
from bench.harness.device import require_device
from bench.harness.jobs import Job, Made
from bench.harness.root import from_root
from bench.harness.runner import JobRunner
from bench.harness.sweep import round_up
from bench.harness.variants import DEFAULT, Entry, freed
from bench.inputs.dataset import Dataset
from bench.options import Options
from bench.perfmodel.cluster import Preset
from mpiddl import stragglers
from mpiddl.errors import ConfigurationError
from mpiddl.problems import problems
from mpiddl.registry import unknown

if TYPE_CHECKING:
    from bench.curves.results import Results
    from mpiddl.comm.mpi import MPICommunicator

__all__ = ["select_rows", "train_rows"]

GRADIENT_SECONDS = 1e-3
ROWS_PER_CORE = 3  # in a wave: enough to balance the load, few enough for early results


def _sources(options: Options) -> list[str | Dataset]:
    """Return the registered names and the data sets that --problem gives; rank 0."""
    from bench.inputs.datasets import read

    sources: dict[str, str | Dataset] = {}
    for text in options.problems or DEFAULT:
        if text in problems:
            sources[text] = text
            continue
        if text.isidentifier() and not Path(text).exists():
            raise ConfigurationError(f"{unknown('problem', text, problems)}; or name a data file")
        data = read(Path(text), options.label, options.loss)
        if data.name in sources or data.name in problems:
            data = replace(data, name=f"{data.name}-{len(sources) + 1}")
        sources[data.name] = data
    return [*sources.values()]


def select_rows(
    comm: MPICommunicator, options: Options, network: Preset
) -> tuple[list[tuple[Table, Entry]], list[str]]:
    """Return all rows, and notices about the data and about omitted variants; collective.

    Raises
    ------
    ConfigurationError
        On all ranks, if a file cannot be read or a requested variant cannot run.
    """
    seconds = GRADIENT_SECONDS if options.compute is None else options.compute
    pace = stragglers.parse(options.pace or f"lognormal:{seconds!r},sigma=1", options.seed)
    rows, notices, omitted = list[tuple[Table, Entry]](), list[str](), dict[str, list[str]]()
    for source in from_root(comm, partial(_sources, options)):
        notices += getattr(source, "notices", ())
        own = from_root(comm, partial(problem_options, source, comm.size, options.sharding))
        table = Table(source, own, comm.size, options.seed, network.network, pace, 1, options.quick)
        table.device = options.device
        require_device(comm, table.device, table.problem())
        free = partial(freed, options.entries, table.problem(), pace.model.mean, network.network)
        asked, entries = from_root(comm, free), []
        for entry in asked or default_entries(table.linear, options.quick):
            try:
                table.job(entry, 1.0).run.check(comm.size)
                entries.append(entry)
            except ConfigurationError as error:
                if asked:
                    raise
                omitted.setdefault(str(error), []).append(entry.name)
        table.steps = round_up(options.steps or default_steps(table.linear, options.quick), entries)
        if options.steps not in (None, table.steps):
            notices.append(f"--clocks {options.steps} is rounded up to whole rounds: {table.steps}")
        rows += [(table, entry) for entry in entries]
    for reason, names in omitted.items():
        notices.append(f"left out: {', '.join(dict.fromkeys(names))}: {reason}")
    return rows, [*dict.fromkeys(notices)]


def train_rows(
    runner: JobRunner, rows: Sequence[tuple[Table, Entry]], results: Results | None
) -> None:
    """Study, train and judge all rows; `results` is None on ranks other than 0; collective."""
    comm, progress = runner.comm, runner.progress
    cores = from_root(comm, lambda: round(comm.size / comm.crowding))
    first, width = min(comm.size, cores), min(comm.size, ROWS_PER_CORE * cores)
    waves = [rows[:first], *(rows[k : k + width] for k in range(first, len(rows), width))]
    trained: list[tuple[Table, Plan, Study, Job, Made]] = []

    def plan_wave(wave: Sequence[tuple[Table, Entry]]) -> list[Plan]:
        assert results is not None
        return results.plan(wave)

    def judge() -> None:
        while results is not None and trained:
            progress.clear()
            outcome = results.add(*trained.pop(0))
            runner.found[outcome.job.key] = outcome
            progress.advance()
        progress.estimate()

    progress.stage("checking rows", len(rows))
    planned, own = from_root(comm, partial(plan_wave, waves[0])), comm.size - 1 - comm.rank
    for wave, following in zip(waves, [*waves[1:], ()], strict=True):
        judge()
        mine = study(wave[own][0], planned[own]) if own < len(wave) else None
        plans, planned = planned, from_root(comm, partial(plan_wave, following))
        steps, studies = comm.allgather(mine and mine.step), comm.gather(mine)
        for k, (table, entry) in enumerate(wave):
            job = table.job(entry, steps[-1 - k])
            real = runner.under_mpi(job)
            if studies is not None and real is not None:
                trained.append((table, plans[k], studies[-1 - k], job, real))
        if wave is waves[0] or wave is waves[-1]:
            judge()
