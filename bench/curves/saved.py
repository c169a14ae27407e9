"""The contents of the files in a result folder. Imported on rank 0 only.

`bench.output.schema` declares their fields.

machine.json     hardware and software, and the settings under "run"
curves.json      every run of the tables, simulated and under MPI: one list per column
table.json       the rows of all tables
plots.json       default run only: plot data for the loss curve and rate of every row
laws.json        default run only: the scaling laws
bounds.json      default run only: the proved bounds
rates.json       default run only: the nonconvex exponents of the table of rates
convex_rates.json  default run only: its convex and strongly convex exponents
schedules.json   default run only: step times and timelines of the seven methods
fastest.json     default run only: the speed-up of each method on each cluster
verdicts.json    the claims, with their outcomes and plot data
timelines.json   computation and message intervals under every schedule
replays/*.json   recordings of asynchronous MPI runs, with their event logs
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict
from typing import Any, cast

from bench.curves.tuned_row import TunedRow
from bench.harness import recordings
from bench.harness.jobs import Outcome, Outcomes, timing_dependent
from bench.harness.judge import Verdict
from bench.harness.predict import cost_per_round
from bench.harness.sweep import TunedTable
from bench.harness.variants import VariantSpec
from bench.output.schema import CurveRecord, ProblemSettings, with_synonyms
from bench.perfmodel.cluster import NamedNetwork
from bench.run.options import RunOptions
from mpiddl.runtime.record import Curve


def result_files(
    options: RunOptions,
    machine: Mapping[str, Any],
    network: NamedNetwork,
    tables: Mapping[str, tuple[TunedTable, Sequence[TunedRow]]],
    verdicts: Sequence[Verdict],
    finished: Outcomes,
) -> Iterator[tuple[str, Any]]:
    """Yield the relative path and content of the result files of a `--full` run."""
    run = {
        "problems": {name: _problem(table, rows) for name, (table, rows) in tables.items()},
        "seed": options.seed,
        "seeds": options.seeds,
        "network": {"name": network.name, **asdict(network.network)},
        "gradient_seconds": {name: table.settings.compute for name, (table, _) in tables.items()},
    }
    yield "machine.json", {**machine, "run": run}

    all_rows = [(table, row) for table, rows in tables.values() for row in rows]
    yield "curves.json", [curve for each in all_rows for curve in _curves(*each, finished)]
    yield "table.json", [row.as_dict() for _, row in all_rows]
    yield "verdicts.json", [verdict.as_dict() for verdict in verdicts]

    for table, row in all_rows:
        # The first seed ran under MPI, and its result depends on timing.
        if row.mpi_outcome.mpi_curve is not None and timing_dependent(row.mpi_outcome.job.run):
            replay = replay_record(row.mpi_outcome, network, table.settings.compute)
            yield f"replays/{replay_name(row.spec, table.name)}", replay


def replay_name(spec: VariantSpec, problem: str) -> str:
    """Return the name of the file that holds the asynchronous run of `spec`."""
    return re.sub(r"[^\w.,=+-]+", "-", f"{spec.name}--{problem}.json")


def _problem(table: TunedTable, rows: Sequence[TunedRow]) -> dict[str, Any]:
    problem = table.problem()
    target = rows[0].target if rows else None
    settings = ProblemSettings(
        d=problem.layout.size,
        n=problem.workers,
        f_star=problem.constants.f_star,
        steps=table.steps,
        grid=table.grid,
        target=target.value if target else None,
        target_meaning=target.description if target else "",
    )
    return asdict(settings)


def _curves(table: TunedTable, row: TunedRow, finished: Outcomes) -> Iterator[dict[str, Any]]:
    """Yield all runs of one variant: every step size, further seeds, and the one under MPI."""
    step_sizes = row.spec.step_sizes(table.grid)
    trials = [finished[table.key(row.spec, lr, table.settings.seed)] for lr in step_sizes]
    for outcome in (*trials, *row.outcomes[1:]):
        yield curve_record(row, outcome, outcome.curve, "simulator")
        if outcome.mpi_curve is not None:
            yield curve_record(row, outcome, outcome.mpi_curve, "mpi")


def curve_record(row: TunedRow, outcome: Outcome, curve: Curve, backend: str) -> dict[str, Any]:
    """Return one entry of curves.json; `backend` is "simulator" or "mpi"."""
    run = outcome.job.run
    cost = cost_per_round(outcome.job.run)
    columns: dict[str, Any] = curve.as_dict()
    _kind, _problem_name, _spec, step_size, *_ = cast(tuple[Any, ...], outcome.job.key)

    record = CurveRecord(
        variant=str(run.variant),
        name=row.spec.name,
        problem=run.problem.name,
        n=run.problem.workers,
        servers=run.variant.architecture.servers,
        seed=run.problem.seed,
        backend=backend,
        step_size=None if row.step_size is None else step_size,
        chosen=str(run.variant) == str(row.mpi_outcome.job.run.variant),
        diverged=outcome.diverged,
        **columns,
        bytes_predicted=(cost.bytes * curve["clock"]).tolist() if cost else None,
    )
    return with_synonyms(vars(record))  # asdict would copy every number


def replay_record(outcome: Outcome, network: NamedNetwork, seconds: float) -> dict[str, Any]:
    """Return the recording of an asynchronous MPI run whose gradients take `seconds`."""
    run = outcome.job.run
    curve = outcome.mpi_curve
    event_log = outcome.event_log
    assert curve is not None
    return recordings.to_json(run, curve, event_log, network, seconds, outcome.rounding_ids)
