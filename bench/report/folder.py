"""The result folder of the default run. It is complete and readable after every row."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Any

from bench.compare.cells.files import save as save_cells
from bench.curves.details import unfinished_page
from bench.curves.plots import plots
from bench.curves.rows import CheckedRow
from bench.curves.saved import curve_record, replay_name, replay_record
from bench.harness.judge import Verdict
from bench.harness.timelines.bars import Timeline
from bench.output.files import remove_pictures, write, write_text
from bench.output.schema import (
    NONCONVEX,
    BoundRecord,
    ExponentRecord,
    LawRecord,
    SpeedupRecord,
    with_synonyms,
)
from bench.perfmodel.cluster import NamedNetwork
from bench.report import NAME, write_report
from bench.report.pictures import Renderer
from bench.schedules.table import ScheduleRecord
from mpiddl.system.symlinks import remove_link

# The files that every folder has, even if their part of the run is left out.
LISTS = (
    "table", "curves", "plots", "verdicts", "laws", "bounds", "fastest", "rates", "convex_rates",
    "schedules",
)  # fmt: skip


class ResultWriter:
    """Writes rows as they finish, so that an interrupted or killed run loses none of them.

    An earlier run's results in the folder are replaced when the first row or table is written.
    """

    def __init__(
        self, path: Path, machine: Mapping[str, Any], network: NamedNetwork, **run: Any
    ) -> None:
        self.path = path
        self.network = network
        run |= {"problems": {}, "gradient_seconds": {}}
        run["network"] = {"name": network.name, **asdict(network.network)}
        self.machine: dict[str, Any] = {**machine, "run": run}
        self.rows: list[dict[str, Any]] = []
        self.curves: list[dict[str, Any]] = []
        self.plots: list[dict[str, Any]] = []
        self._step_choices = defaultdict[str, set[str]](set)  # by problem
        self._has_started = False

    def _start(self) -> None:
        """Replace an earlier run's results by those of an empty run, once."""
        if self._has_started:
            return
        self._has_started = True

        path = self.path
        remove_link(path / "replays").mkdir(exist_ok=True)
        for old in (*path.glob("replays/*.json"), path / "timelines.json"):
            old.unlink(missing_ok=True)
        remove_link(path / "cells.json")
        remove_pictures(path)
        for name in LISTS:
            write(path / f"{name}.json", [])
        write(path / "machine.json", {**self.machine, "finished": False})
        write_text(path / NAME, unfinished_page([], path))

    def add(self, row: CheckedRow) -> None:
        """Write a finished row."""
        path = self.path
        table = row.table
        outcome = row.outcome
        assert outcome.mpi_curve is not None  # the curve under MPI; `outcome.curve` is simulated

        self._start()
        if table.name not in self.machine["run"]["problems"]:
            self._describe(row)

        if outcome.event_log is not None:  # an asynchronous run
            replay = replay_record(outcome, self.network, table.compute_times.model.mean)
            if not isinstance(table.source, str):
                replay["dataset"] = f"data-{table.source.digest}.npz"
                table.source.save(path / "replays" / replay["dataset"])
            replay["stragglers"] = str(table.compute_times)
            write(path / "replays" / replay_name(row.plan.spec, table.name), replay, indent=None)

        for curve, backend in ((outcome.curve, "simulator"), (outcome.mpi_curve, "mpi")):
            self.curves.append(curve_record(row, curve, backend))
        series = [asdict(plot) for plot in plots(row)]
        self.plots.append({"problem": table.name, "name": row.name, "series": series})
        self.rows.append(row.record)

        # The new row may take the star from an earlier one. Unequal step sizes are not ranked.
        self._step_choices[table.name].add(row.step_choice)
        is_ranked = len(self._step_choices[table.name]) == 1
        problem_rows = [record for record in self.rows if record["problem"] == table.name]
        lowest_gap = min(record["gap"] for record in problem_rows)
        for record in problem_rows:
            record["is_best"] = is_ranked and record["gap"] == lowest_gap < float("inf")

        write(path / "curves.json", self.curves, indent=None)
        write(path / "plots.json", self.plots, indent=None)
        write(path / "table.json", self.rows)
        write_text(path / NAME, unfinished_page(self.rows, path))

    def write_laws(self, laws: Sequence[LawRecord]) -> None:
        """Write the laws that have been judged so far."""
        self._start()
        write(self.path / "laws.json", [asdict(law) for law in laws])

    def write_bounds(self, bounds: Sequence[BoundRecord]) -> None:
        """Write the table of proved bounds."""
        self._start()
        write(self.path / "bounds.json", [asdict(bound) for bound in bounds])

    def write_speedups(self, speedups: Sequence[SpeedupRecord]) -> None:
        """Write the table of speed-ups."""
        self._start()
        write(self.path / "fastest.json", [asdict(speedup) for speedup in speedups])

    def write_rates(self, exponents: Sequence[ExponentRecord]) -> None:
        """Write the table of rates."""
        entries = [asdict(exponent) for exponent in exponents]
        nonconvex = [entry for entry in entries if entry["losses"] == NONCONVEX]
        convex = [entry for entry in entries if entry["losses"] != NONCONVEX]
        self._start()
        write(self.path / "rates.json", nonconvex)
        write(self.path / "convex_rates.json", convex)

    def write_schedules(self, records: Sequence[ScheduleRecord]) -> None:
        """Write the table of schedules."""
        self._start()
        write(self.path / "schedules.json", [asdict(record) for record in records], indent=None)

    def write_cells(self, contents: Sequence[Mapping[str, Any]]) -> None:
        """Write the files of the twelve cells."""
        self._start()
        save_cells(self.path, contents, with_report=False)

    def _describe(self, row: CheckedRow) -> None:
        """Add the settings of the row's problem to machine.json."""
        table = row.table
        run = self.machine["run"]
        problem = row.table.problem()

        run["gradient_seconds"][table.name] = table.compute_times.model.mean
        run["stragglers"] = str(table.compute_times)
        run["problems"][table.name] = {
            "d": problem.layout.size,
            "n": problem.workers,
            "f_star": problem.constants.f_star,
            "steps": table.steps,
            "sharding": table.sharding,
            "model_kind": table.model_kind,
            "data_description": getattr(table.source, "description", ""),
            "grid": run["grid"] or table.grid or row.plan.default_grid,
            "target": row.target and row.target.value,
            "target_meaning": row.target and row.target.description,
        }
        write(self.path / "machine.json", {**self.machine, "finished": False})

    def finish(
        self,
        verdicts: Sequence[Verdict],
        timelines: Sequence[Timeline],
        renderer: Renderer | None = None,
        **machine: Any,
    ) -> None:
        """Write the claims, the timelines, the full report and its two main pictures."""
        self._start()
        write(self.path / "verdicts.json", [verdict.as_dict() for verdict in verdicts])
        records = [with_synonyms(asdict(timeline)) for timeline in timelines]
        write(self.path / "timelines.json", records)
        write(self.path / "machine.json", {**self.machine, **machine, "finished": True})
        write_report(self.path, renderer=renderer, with_slides=True)
