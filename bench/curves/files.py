"""The files of the loss curves, which are complete and readable after every row."""

from collections import defaultdict
from dataclasses import asdict
from typing import Any

from bench.curves.plots import plots
from bench.curves.rows import CheckedRow
from bench.curves.saved import curve_record, replay_name, replay_record
from bench.output.files import write, write_text
from bench.report import NAME
from bench.report.folder import ResultWriter
from bench.report.markup import unfinished_page


class RowWriter:
    """Writes rows as they finish, so that an interrupted or killed run loses none of them."""

    def __init__(self, folder: ResultWriter) -> None:
        self.folder = folder
        self.rows: list[dict[str, Any]] = []
        self.curves: list[dict[str, Any]] = []
        self.plots: list[dict[str, Any]] = []
        self._step_choices = defaultdict[str, set[str]](set)  # by problem

    def add(self, row: CheckedRow) -> None:
        """Write a finished row."""
        path = self.folder.path
        table = row.table
        outcome = row.outcome
        assert outcome.mpi_curve is not None  # the curve under MPI; `outcome.curve` is simulated

        if table.name not in self.folder.machine["run"]["problems"]:
            self._describe(row)

        if outcome.event_log is not None:  # an asynchronous run
            replay = replay_record(outcome, self.folder.network, table.compute_times.model.mean)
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
        # Readers expect rows once this names a problem.
        write(path / "machine.json", {**self.folder.machine, "finished": False})
        write_text(path / NAME, unfinished_page(self.rows, path))

    def _describe(self, row: CheckedRow) -> None:
        """Add the settings of the row's problem to those for machine.json."""
        table = row.table
        run = self.folder.machine["run"]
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
