"""The results of `run --full` on rank 0: tables, verdicts, exit code and files."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass
from functools import cached_property
from statistics import mean
from typing import Any

from rich.console import Console

from bench.claims import ClaimBudget, verdicts
from bench.compare.cells.files import save as save_cells
from bench.compare.cells.results import CellResults
from bench.compare.cells.runs import CellSweep, CellTuning
from bench.compare.cells.table import show
from bench.curves.saved import result_files
from bench.curves.tuned_row import TunedRow, build_rows
from bench.harness.jobs import Outcomes
from bench.harness.judge import Decision
from bench.harness.sweep import StepSizes, TunedTable
from bench.harness.timelines.bars import Timeline
from bench.harness.variants import FULL_SEEDS, VariantSpec, group_notices
from bench.output.files import remove_pictures, write, write_text
from bench.output.schema import with_synonyms
from bench.perfmodel.cluster import NamedNetwork
from bench.predictions import checks
from bench.report import NAME, write_report
from bench.report.checks import unfinished_page
from bench.run.options import RunOptions
from bench.run.tables import variants_table, verdicts_table
from mpiddl.system.symlinks import remove_link


@dataclass(frozen=True)
class FullRun:
    """The settings and outcomes of all jobs of a `--full` run."""

    tables: Sequence[TunedTable]
    choices: Sequence[StepSizes]  # one per table
    left_out: Sequence[tuple[VariantSpec, str]]  # skipped variants, each with the reason
    budget: ClaimBudget
    outcomes: Outcomes  # claims included
    seconds: Mapping[str, float]  # wall-clock time per stage
    cells: tuple[CellSweep, CellTuning] | None = None  # None if they were not run


class Report:
    """Evaluates, prints and saves the results of a `--full` run."""

    def __init__(self, options: RunOptions, full_run: FullRun, network: NamedNetwork) -> None:
        self.options = options
        self.full_run = full_run
        self.network = network
        self.tables: dict[str, tuple[TunedTable, list[TunedRow]]] = {
            table.name: (table, build_rows(table, choice, full_run.outcomes, options.target))
            for table, choice in zip(full_run.tables, full_run.choices, strict=True)
        }
        cells = full_run.cells
        self.cells = cells and CellResults(*cells, full_run.outcomes, network.name)
        self.verdicts = list(verdicts(options.claim_names, full_run.outcomes, full_run.budget))

    @cached_property
    def rows(self) -> list[TunedRow]:
        """The rows of all tables."""
        return [row for _, table_rows in self.tables.values() for row in table_rows]

    @property
    def exit_code(self) -> int:
        """1 if a claim or check fails or MPI and the simulator differ, else 0."""
        failed = any(verdict.decision is Decision.FAILS for verdict in self.verdicts)
        failed |= any(checks.verdict(row.checks.values()) is Decision.FAILS for row in self.rows)
        differ = any(outcome.identical is False for outcome in self.full_run.outcomes.values())
        return int(failed or differ or not all(row.traffic_matches for row in self.rows))

    def show(self, console: Console) -> None:
        """Print the tables, their legend and the location of the result files."""
        for table, table_rows in self.tables.values():
            console.print("\n".join(["", *self._heading(table, table_rows), ""]), markup=False)
            minimum_unknown = table.problem().constants.f_star is None
            rendered = variants_table(
                table_rows, "f" if minimum_unknown else "f - f*", console.width
            )
            console.print(rendered, soft_wrap=True)
        console.print("\n".join(["", *self._notes()]), markup=False)

        if self.cells is not None:
            show(console, self.cells)
        if self.verdicts:
            console.print()
            console.print(verdicts_table(self.verdicts))

        where = "nothing was written; --out DIR writes JSON and report.html"
        if self.options.out is not None:
            where = f"written to {self.options.out}: JSON and report.html"
        console.print(f"\n{where}", markup=False, soft_wrap=True)

    def _heading(self, table: TunedTable, table_rows: Sequence[TunedRow]) -> Iterator[str]:
        """Yield the lines above a table: its problem, step sizes, target and gradient time."""
        problem = table.problem()
        requested = self.options.steps
        f_star = problem.constants.f_star
        optimum = "" if f_star is None else f", f* = {f_star:.6g}"
        rounded = f" (asked for {requested})" if requested not in (None, table.steps) else ""
        yield (
            f"{table.name}: d = {problem.layout.size}, n = {problem.workers}{optimum}, "
            f"{table.steps} gradients per worker{rounded}"
        )

        if not all(spec.has_optimizer for spec in table.specs):
            grid = ", ".join(f"{step_size:g}" for step_size in table.grid)
            yield f"step sizes tried with seed {table.settings.seed}: {grid}"
        target = table_rows[0].target if table_rows else None
        if target is not None:
            yield f"target: {target.value:.3g}, {target.description}"
        seconds = f"{table.settings.compute:.1g} s"
        yield f"a gradient takes {seconds}{' (measured)' if self.options.compute is None else ''}"

    def _notes(self) -> Iterator[str]:
        """Yield the legend below the tables, and then the rows that fail or are left out."""
        link = self.network.network
        first = self.options.seed
        last = first + FULL_SEEDS[self.options.quick] - 1
        yield "* lowest mean loss over seeds, evaluated at the averaged or server model"
        yield f"95 %: interval over seeds {first} to {last}; seed {first} ran under MPI too"
        yield "= the bytes at every snapshot match the formulas of theory.communication"

        # Marks are explained only if some row has them.
        if any(row.spec.parsed.architecture.servers for row in self.rows):
            yield "n: workers; dedicated servers reduce them, which alone can raise the loss"
        if any(row.predicted_cost is None for row in self.rows):
            yield "- no formula: the traffic depends on timing or on the values sent"
        if any(row.step_size is None for row in self.rows):
            yield "own: the step size given in the variant string; only the other rows are tuned"
        if any(row.exceeds_dense for row in self.rows):
            yield (
                "^ more than an uncompressed all-reduce: the messages need an all-gather; "
                "use allreduce:auto"
            )
        if any(row.at_grid_edge for row in self.rows):
            yield "! the best step size is at the edge of the grid: a better one may lie outside"
        if any(row.staleness for row in self.rows):
            yield "stale: rounds of the slowest worker that a pull missed under MPI, mean/max"
            yield "       these runs are timing-dependent; replay DIR reproduces them"

        yield "wait time: fraction of simulated time that workers wait for communication"
        runs = [row.mpi_outcome for row in self.rows]
        if waits := [outcome.wait_fractions[1] for outcome in runs if outcome.mpi_curve]:
            yield f"           ({mean(waits):.0%} under MPI, where ranks may wait for a core too)"
        yield (
            f"ms: simulated on {self.network.name}: {link.alpha:.3g} s per message, "
            f"{link.beta:.3g} s per byte; no stragglers"
        )
        yield from group_notices(row.spec for row in self.rows)

        held = sum(not checks.reasons(row.checks) for row in self.rows)
        yield f"{held} of {len(self.rows)} rows hold against their NumPy reference and formulas"
        yield "predictions, rates and bounds of rows are checked only without --full"
        for row in self.rows:
            if why := checks.reasons(row.checks):
                where = f"{row.spec.name} on {row.mpi_outcome.job.run.problem.name}"
                yield f"{checks.verdict(row.checks.values()).value}  {where}: {why}"
        for reason in dict.fromkeys(reason for _, reason in self.full_run.left_out):
            names = ", ".join(spec.name for spec, why in self.full_run.left_out if why == reason)
            yield f"left out: {names}: {reason}"

    def save(self, machine: Mapping[str, Any], timelines: Sequence[Timeline] = ()) -> None:
        """Write all files, if the command line names a folder."""
        if self.options.out is None:
            return
        full_run = self.full_run
        out = self.options.out
        remove_link(out / "replays").mkdir(exist_ok=True)
        for old in (out / "replays").glob("*.json"):
            old.unlink()

        header = {**machine, "stages": dict(full_run.seconds)}
        for name, content in result_files(
            self.options, header, self.network, self.tables, self.verdicts, full_run.outcomes
        ):
            write(out / name, content)
        write(out / "timelines.json", [with_synonyms(asdict(timeline)) for timeline in timelines])

        # An earlier run in this folder may have left these.
        parts = "laws", "bounds", "rates", "convex_rates", "schedules", "fastest"
        for name in ("plots", *parts):
            (out / f"{name}.json").unlink(missing_ok=True)
        remove_link(out / "cells.json")
        remove_pictures(out)
        if self.cells is not None:
            save_cells(out, self.cells.contents())

        if machine.get("finished", True):
            write_report(out)
        else:
            write_text(out / NAME, unfinished_page([row.as_dict() for row in self.rows], out))
