"""The sequence of the default `bench run`, on all ranks.

A *row* is one variant on one problem, and a *wave* is a group of rows that are trained together.
All ranks train a wave under MPI. Each row is then studied and judged by one rank of a pool, while
rank 0 saves and prints those that are finished.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from functools import cache, partial
from itertools import groupby, islice, pairwise
from typing import TYPE_CHECKING, NamedTuple

from bench.harness.device import require_device
from bench.harness.families import MEANING_OF_HOLDS
from bench.harness.interleaving import is_crowded
from bench.harness.jobs import Execution
from bench.harness.pool import map_on_ranks, rank_pool
from bench.harness.root import from_root
from bench.harness.runner import JobRunner
from bench.harness.sources import shared_sources
from bench.harness.sweep import round_up
from bench.harness.variants import (
    DEFAULT_PROBLEMS,
    FULL_STEPS,
    VariantSpec,
    full_specs,
    group_notices,
    resolve_auto_density,
    step_size_grid,
)
from bench.inputs.dataset import Dataset
from bench.inputs.memory import Host
from bench.laws.runs import LawRun, run_law
from bench.options.data import read_problems
from bench.output.numbers import count
from bench.perfmodel.cluster import NamedNetwork
from bench.predictions import tables
from bench.predictions.tables import ProblemTable
from bench.run.options import RunOptions
from mpiddl import stragglers
from mpiddl.errors import ConfigurationError

if TYPE_CHECKING:
    from bench.curves.judging import RowJudge
    from bench.curves.rows import PackedRow
    from bench.output.schema import LawRecord
    from bench.predictions.planning import Baseline
    from bench.run.results import RunOutput
    from mpiddl.arrays import Array
    from mpiddl.comm.mpi import MPICommunicator


Row = tuple[ProblemTable, VariantSpec]
GRADIENT_SECONDS = 1e-3
ROWS_PER_WAVE = 32  # at most, so that the first of very many rows still end early


class _TrainedRow(NamedTuple):
    """What a rank needs to check a row that has run under MPI."""

    position: int  # among all rows
    step_size: float
    baseline: Baseline
    under_mpi: Execution


def _default_specs(options: RunOptions, problem: str, linear: bool) -> tuple[VariantSpec, ...]:
    """Return a table's variants if --variant names none."""
    if options.full:
        return full_specs(problem, options.quick)
    return tables.default_specs(linear, options.quick)


def _default_steps(options: RunOptions, linear: bool) -> int:
    if options.full:
        return FULL_STEPS[options.quick]
    return tables.default_steps(linear, options.quick)


def _sharding(options: RunOptions) -> str:
    """Return how the data are divided, in the problems that have this option."""
    return options.sharding or ("replicated" if options.full else tables.DEFAULT_SHARDING)


def read_sources(options: RunOptions, hosts: Sequence[Host] = ()) -> list[str | Dataset]:
    """Return the problems of the run, if it fits into the memory of the `hosts`; rank 0."""
    specs = options.variant_specs or _default_specs(options, DEFAULT_PROBLEMS[0], linear=True)
    sharded = replace(options, sharding=_sharding(options))
    return read_problems(sharded, hosts, len(specs), has_laws="laws" in options.run_parts)


def _step_size(table: ProblemTable, specs: Sequence[VariantSpec]) -> float:
    """Return the table's step size, or the one that its rows all set, if `bsp` learns with it."""
    from bench.predictions.planning import share_left, table_step_size, variant_plan  # SymPy

    own = {variant_plan(table, spec, grid=None).grid[0] for spec in specs if spec.own_sgd}
    if len(own) == 1 and all(spec.has_optimizer for spec in specs):
        (step_size,) = own
        if share_left(table, step_size) < 1:
            return step_size
    return table_step_size(table, specs)


def select_rows(
    comm: MPICommunicator, options: RunOptions, network: NamedNetwork
) -> tuple[list[Row], list[str]]:
    """Return all rows, and notices about the data and about omitted variants; collective.

    An unreadable file, or a requested variant that cannot run, raises on all ranks.
    """
    compute = GRADIENT_SECONDS if options.compute is None else options.compute
    straggler_model = options.run_stragglers or f"lognormal:{compute!r},sigma=1"
    compute_times = stragglers.parse(straggler_model, options.seed)
    seconds = compute_times.model.mean

    rows = list[Row]()
    notices = list[str]()
    omitted = dict[str, list[str]]()  # the names of variants, by the reason
    for source in shared_sources(comm, partial(read_sources, options)):
        if not isinstance(source, str):
            notices += (source.description, *source.notices)
        choose = partial(tables.problem_options, source, comm.size, options.sharding)
        settings = from_root(comm, partial(choose, default=_sharding(options)))
        table = ProblemTable(
            source=source,
            options=settings,
            ranks=comm.size,
            seed=options.seed,
            network=network.network,
            compute_times=compute_times,
            steps=1,  # until the variants, and so their periods, are known
            quick=options.quick,
            device=options.device,
        )
        problem = table.problem()
        require_device(comm, table.device, problem)

        # Keep the variants that can run on these ranks.
        resolve = partial(resolve_auto_density, options.variant_specs, problem, seconds)
        requested = from_root(comm, partial(resolve, table.network))
        specs = []
        for spec in requested or _default_specs(options, table.name, table.is_linear):
            try:
                if not requested:
                    tables.require_suitable_default(table, spec)
                tables.require_runnable(table, spec)
                specs.append(spec)
            except ConfigurationError as error:
                if requested:
                    raise
                omitted.setdefault(str(error), []).append(spec.name)

        # All rows of a table share the number of steps and the step size.
        steps = options.steps or _default_steps(options, table.is_linear)
        table.steps = round_up(steps, specs)
        if steps != table.steps:
            notices.append(f"--steps {steps} is rounded up to whole rounds: {table.steps}")
        table.step_size = from_root(comm, partial(_step_size, table, specs))
        if options.full:
            table.grid = step_size_grid(problem, options.quick)
        rows += [(table, spec) for spec in specs]

    notices += group_notices(spec for _, spec in rows)
    for reason, names in omitted.items():
        notices.append(f"left out: {', '.join(dict.fromkeys(names))}: {reason}")
    return rows, [*dict.fromkeys(notices)]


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


def train_rows(runner: JobRunner, rows: Sequence[Row], results: RunOutput | None) -> None:
    """Train, study and judge all rows; `results` is None on ranks other than 0; collective."""
    comm = runner.comm
    progress = runner.progress
    options = from_root(comm, lambda: results.options if results else None)
    assert options is not None

    @cache
    def judge() -> RowJudge:
        from bench.curves.judging import RowJudge  # imports SymPy

        return results if isinstance(results, RowJudge) else RowJudge(options)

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
            if results is None:
                continue
            tasks = []
            for index, under_mpi in zip(wave, executions, strict=True):
                table, _ = rows[index]
                tasks.append(_TrainedRow(index, step_sizes[index], baselines[table], under_mpi))

            for index, packed in zip(wave, pool.map(tasks), strict=True):
                table, _ = rows[index]
                row = packed.unpack(table)
                runner.outcomes[row.outcome.job.key] = row.outcome
                results.add_row(row)
                progress.is_logged = False  # a log cannot erase it, so it would split the table
                progress.advance()
                progress.estimate()
    progress.is_logged = True


def _plan_laws(table: ProblemTable) -> tuple[dict[str, list[LawRun]], dict[str, str]]:
    from bench.laws.judging import plan_laws  # imports SymPy

    return plan_laws(table)


def measure_laws(runner: JobRunner, table: ProblemTable, results: RunOutput | None) -> None:
    """Measure and judge the laws on a linear problem; collective."""
    comm = runner.comm
    progress = runner.progress
    planned, left_out = from_root(comm, partial(_plan_laws, table))

    def judge(task: tuple[str, list[Array]]) -> LawRecord:
        from bench.laws.judging import judge_law  # imports SymPy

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
    if results is not None:
        progress.clear()
        results.add_laws(table, left_out, laws)
