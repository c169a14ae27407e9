"""The training and checking of the loss curves, on all ranks.

A *row* is one variant on one problem, and a *wave* is a group of rows that are trained together.
All ranks train a wave under MPI. Each row is then studied and judged by one rank of a pool, while
rank 0 saves and prints those that are finished.
"""

from collections import Counter
from collections.abc import Sequence
from functools import cache, partial
from itertools import pairwise
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from bench.harness.families import MEANING_OF_HOLDS
from bench.harness.interleaving import is_crowded
from bench.harness.jobs import Execution
from bench.harness.pool import map_on_ranks, rank_pool
from bench.harness.root import from_root
from bench.harness.runner import JobRunner
from bench.options.questions import QuestionOptions
from bench.output.numbers import count
from bench.predictions.selection import Row, select_rows
from bench.question import Experiment, Request
lazy from bench.curves.judging import RowJudge
lazy from bench.curves.output import Output
lazy from bench.curves.rows import PackedRow

if TYPE_CHECKING:
    from bench.predictions.planning import Baseline
    from mpiddl.comm.mpi import MPICommunicator


ROWS_PER_WAVE = 32  # at most, so that the first of very many rows still end early


class _TrainedRow(NamedTuple):
    """What a rank needs to check a row that has run under MPI."""

    position: int  # among all rows
    step_size: float
    baseline: Baseline
    under_mpi: Execution


def introduction(rows: Sequence[Row]) -> list[str]:
    """Return the first lines of the output: what is trained, and what a verdict means."""
    parts: list[str] = []
    for table, size in Counter(table for table, _ in rows).items():
        variants = str(size) if parts else count(size, "SGD variant")
        model = f" ({table.model_kind})" if table.model_kind else ""
        parts.append(f"{variants} on {table.name}{model}")
    return [f"Training {', '.join(parts)}.", MEANING_OF_HOLDS]


def _waves(comm: MPICommunicator, rows: int) -> list[range]:
    """Return the indices of the rows in each wave.

    On crowded cores a wave ends as a whole. So that the first rows come soon, the first wave has
    only as many as can be checked at once: one for each core.
    """
    first = round(comm.size / comm.ranks_per_core) if is_crowded(comm) else 0
    limits = sorted({0, *range(first, rows, ROWS_PER_WAVE), rows})
    return [range(start, stop) for start, stop in pairwise(limits)]


def train_rows(
    runner: JobRunner, output: Output | None, rows: Sequence[Row], options: QuestionOptions
) -> None:
    """Train, study and judge all rows; `output` is None on ranks other than 0; collective."""
    comm = runner.comm
    progress = runner.progress
    progress.stage("training and checking", len(rows))  # names its parts in a log

    @cache
    def judge() -> RowJudge:
        return RowJudge(options)

    def check(trained: _TrainedRow) -> PackedRow:
        table, spec = rows[trained.position]
        judge().baselines[table] = trained.baseline
        return judge().check(table, spec, trained.step_size, trained.under_mpi)

    # Tasks name rows by their index, since every rank has its own copy of the tables.
    row_of_table = {table: index for index, (table, _) in enumerate(rows)}
    progress.stage("finding the targets", len(row_of_table))
    found = map_on_ranks(
        comm, lambda index: judge().baseline(rows[index][0]), row_of_table.values()
    )
    baselines = dict(zip(row_of_table, found, strict=False))  # on rank 0

    for wave in from_root(comm, partial(_waves, comm, len(rows))):
        chosen = map_on_ranks(comm, lambda index: judge().step_size(*rows[index]), wave)
        step_sizes = dict(zip(wave, from_root(comm, chosen.copy), strict=True))

        progress.stage("training under MPI", len(wave))
        jobs = []
        for index in wave:
            table, spec = rows[index]
            jobs.append(table.job(spec, step_sizes[index]))
        executions = runner.all_under_mpi(jobs)

        progress.stage("checking rows", len(wave))
        with rank_pool(comm, check) as pool:
            if output is None:
                continue
            tasks = []
            for index, under_mpi in zip(wave, executions, strict=True):
                table, _ = rows[index]
                tasks.append(_TrainedRow(index, step_sizes[index], baselines[table], under_mpi))

            for index, packed in zip(wave, pool.map(tasks), strict=True):
                table, _ = rows[index]
                row = packed.unpack(table)
                runner.outcomes[row.outcome.job.key] = row.outcome
                output.add(row)
                progress.is_logged = False  # a log cannot erase it, so it would split the table
                progress.advance()
                progress.estimate()
    progress.is_logged = True


def prepare(request: Request) -> Experiment:
    """Select the rows, and set up their problems; collective."""
    options = request.options
    rows, notices = select_rows(request.comm, options, request.network)
    request.tables = [*dict.fromkeys(table for table, _ in rows)]
    is_main_subject = "rates" not in options.run_parts

    def all_notices(folder: Path | None) -> list[str]:
        if folder is not None and is_main_subject:
            return [*notices, f"rows are saved in {folder} as they finish"]
        return notices

    return Experiment(
        partial(train_rows, rows=rows, options=options),
        introduction(rows) if is_main_subject else [MEANING_OF_HOLDS],
        all_notices,
        trains_on_device=True,
        stage="rows",
    )
