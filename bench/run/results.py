"""Rank 0's side of the default run: it prints and saves rows and laws as they finish."""

import os
from collections.abc import Callable, Mapping, Sequence
from itertools import chain, groupby
from typing import Any

from rich.console import Console
from rich.text import Text

from bench.compare.cells.results import CellResults
from bench.compare.cells.table import show as show_cells
from bench.curves.rows import CheckedRow
from bench.curves.small_step import small_step_notice
from bench.harness import answers
from bench.harness.judge import Verdict
from bench.harness.timelines.bars import Timeline
from bench.output.console import Progress
from bench.output.schema import BoundRecord, ExponentRecord, LawRecord, SpeedupRecord
from bench.perfmodel.cluster import NamedNetwork
from bench.predictions.tables import ProblemTable
from bench.rates.table import measured_verdicts
from bench.report import NAME
from bench.report.folder import ResultWriter
from bench.report.pictures import Renderer
from bench.run.options import RunOptions
from bench.run.short_output import ShortPrinter
from bench.run.terminal import Printer
from bench.run.verdict_table import verdicts_table
from bench.schedules.table import ScheduleRecord


class RunOutput:
    """Prints and saves the rows, scaling laws, bounds and rates as they finish."""

    def __init__(
        self,
        options: RunOptions,
        console: Console,
        machine: Mapping[str, Any],
        network: NamedNetwork,
    ) -> None:
        self.options = options
        self.network = network
        self.printer = Printer(console)
        if not (options.verbose or options.only):
            self.printer = ShortPrinter(console, lists_networks=bool(options.problems))
        self.progress = Progress(console)
        run = {
            "seed": options.seed,
            "seeds": options.seeds,
            "grid": options.grid,
            "only": options.only,
            "has_given_variants": bool(options.variant_specs),
        }
        self.folder = ResultWriter(options.out, machine, network, **run) if options.out else None
        self.rows: list[CheckedRow] = []
        self.laws: list[LawRecord] = []
        self.bounds: list[BoundRecord] = []
        self.speedups: list[SpeedupRecord] = []
        self.exponents: list[ExponentRecord] = []
        self.schedules: list[ScheduleRecord] = []
        self._questions_asked = 0

    def ask(self, part: str) -> None:
        """Begin with the question that a part of the run answers."""
        self._questions_asked += 1
        number = f"{self._questions_asked}. " if len(self.options.run_parts) > 1 else ""
        self.printer.question(part, number)

    def answer(self, part: str) -> None:
        """Give the answer that the results of a finished part give."""
        rows = [
            answers.RowVerdict(row.record["problem"], row.name, row.verdict, row.record["evidence"])
            for row in self.rows
        ]
        found = answers.by_part(
            rows=rows,
            laws=self.laws,
            exponents=self.exponents,
            speedups=self.speedups,
            schedules=self.schedules,
            bounds=self.bounds,
        )
        self.printer.answer(part, found.get(part, answers.NOT_MEASURED))

    def add_row(self, row: CheckedRow) -> None:
        """Save and print a judged row."""
        starts_table = not self.rows or self.rows[-1].table is not row.table
        self.rows.append(row)
        self._save(lambda folder: folder.add(row))

        self.progress.clear()
        if starts_table:
            self.printer.cluster(row.table, self.network)
            self.printer.start_table(row)
        self.printer.row(row)

    def add_laws(
        self, table: ProblemTable, left_out: Mapping[str, str], laws: Sequence[LawRecord]
    ) -> None:
        """Save and print a table's judged laws; `left_out` has the reason for each other one."""
        self.laws += laws
        self._save(lambda folder: folder.write_laws(self.laws))
        self.printer.laws(table, left_out, laws)

    def add_bounds(self, bounds: Sequence[BoundRecord]) -> None:
        """Save and print the table of proved bounds."""
        self.bounds += bounds
        self._save(lambda folder: folder.write_bounds(self.bounds))
        self.printer.bounds(bounds)

    def add_speedups(self, speedups: Sequence[SpeedupRecord]) -> None:
        """Save and print the table of speed-ups."""
        self.speedups += speedups
        self._save(lambda folder: folder.write_speedups(self.speedups))
        self.progress.clear()
        self.printer.speedups(speedups)

    def add_rates(self, row: Sequence[ExponentRecord]) -> None:
        """Save and print one method's row in the table of rates."""
        starts_table = not self.exponents
        self.exponents += row
        self._save(lambda folder: folder.write_rates(self.exponents))

        self.progress.clear()
        if starts_table:
            self.printer.rates_heading()
        self.printer.rates_row(row)

    def add_schedules(self, records: Sequence[ScheduleRecord]) -> None:
        """Save and print the table of schedules."""
        self.schedules += records
        self._save(lambda folder: folder.write_schedules(self.schedules))
        self.progress.clear()
        self.printer.schedules(records)

    def add_cells(self, cells: CellResults) -> None:
        """Save and print the twelve cells."""
        self._save(lambda folder: folder.write_cells(cells.contents()))
        self.progress.clear()
        show_cells(self.printer.console, cells)

    def _save(self, write: Callable[[ResultWriter], None]) -> None:
        try:
            if self.folder is not None:
                write(self.folder)
        except OSError as error:
            self.progress.clear()
            self.printer.text(f"notice: no further results are saved: {error}")
            self.folder = None

    def finish(
        self,
        claims: Sequence[Verdict],
        timelines: Sequence[Timeline],
        renderer: Renderer | None = None,
        **machine: Any,
    ) -> int:
        """Write the report, print the summary, and return the exit code."""
        printer = self.printer
        verdicts = {
            "law": [law.verdict for law in self.laws],
            "bound": [bound.verdict for bound in self.bounds],
            "round time": [speedup.verdict for speedup in self.speedups if speedup.verdict],
            "exponent": measured_verdicts(self.exponents),
            "step time": [record.verdict for record in self.schedules],
            "claim": [claim.decision.value for claim in claims],
        }

        self._save(lambda folder: folder.finish(claims, timelines, renderer, **machine))
        self.progress.clear()

        if self.rows:
            printer.legend(self.rows, self.network)
        else:
            printer.text("")
        if claims:
            printer.console.print("", verdicts_table(claims), "")

        for _, rows in groupby(self.rows, key=lambda row: row.table):
            if notice := small_step_notice(list(rows)):
                printer.text(notice)
        printer.winners(self.rows)
        printer.totals(self.rows, verdicts)
        where = "no report was written; --out DIR chooses a folder"
        if self.folder is not None:
            where = f"report: {self.folder.path / NAME}"
        printer.console.print(Text(where), soft_wrap=True)

        if "FAILS" in chain((row.verdict for row in self.rows), *verdicts.values()):
            return 1
        has_failed_to_save = self.folder is None and self.options.out is not None
        return os.EX_IOERR if has_failed_to_save else 0
