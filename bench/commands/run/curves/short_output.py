"""The default run without --verbose: a line for each variant, and whatever does not hold."""

from collections.abc import Mapping, Sequence
from math import isfinite

from rich.console import Console

from bench.commands.run.curves.rows import CheckedRow
from bench.commands.run.curves.terminal import (
    NAME_WIDTH,
    TARGET_COLUMNS,
    Column,
    Printer,
    ratio_text,
    table_title,
    target_cells,
)
from bench.harness.families import SUMMARIES
from bench.output.schema import EVIDENCE_LABELS, BoundRecord, LawRecord
from bench.predictions.checks import Status
from bench.predictions.tables import ProblemTable

NAME_AND_SUMMARY_WIDTH = NAME_WIDTH + 1 + max(map(len, SUMMARIES.values()))
WORKERS_COLUMN = Column("", "n", 2)
LINEAR_COLUMNS = Column("", "gap/bsp", 7), Column("", "predicted", 9)
OTHER_COLUMNS = Column("", "loss/bsp", 8), Column("", "test acc.", 9)
TARGET_BYTES_COLUMN = Column("", "bytes to target", 15)
LEGEND = (
    "gap/bsp is the measured final gap relative to bsp; lower is better. n counts workers.",
    "'reference': the MPI run equals a NumPy version. 'theory': that also follows a predicted "
    "curve.",
)


class ShortPrinter(Printer):
    """Leaves out most columns, and the laws and bounds that hold."""

    verbose = False

    def __init__(self, console: Console, shows_times: bool = False) -> None:
        super().__init__(console)
        self.shows_times = shows_times

    def start_table(self, first: CheckedRow) -> None:
        """Print the problem, what `bsp` reaches on it, and the titles."""
        table = first.table
        bsp = first.baseline
        has_minimum = table.problem().constants.f_star is not None
        quantity = "gap (loss - minimum)" if has_minimum else "loss"
        self.text(
            "",
            table_title(table),
            f"At step size {bsp.step_size:g}, bsp takes the {quantity} from "
            f"{first.study.gaps[0, 0]:.3g} to {bsp.gap:.2g}."
            + (f" The target is {first.target.value:.2g}." if first.target else ""),
        )
        if table.is_linear:
            self.text(*LEGEND)
        columns = LINEAR_COLUMNS if table.is_linear else OTHER_COLUMNS
        costs = TARGET_COLUMNS if self.shows_times else (TARGET_BYTES_COLUMN,)
        self._titles("variant", WORKERS_COLUMN, *columns, *costs, name_width=NAME_AND_SUMMARY_WIDTH)

    def row(self, row: CheckedRow) -> None:
        """Print one line and, unless the row holds, its variant and all reasons."""
        record = row.record
        summary = SUMMARIES.get(row.name, "")
        if row.plan.step_size is None:  # tuned by --grid
            summary = f"at step size {row.study.step_size:g}"

        cells = [str(record["n"]), ratio_text(record["gap_over_bsp"])]
        if row.table.is_linear:
            cells.append(ratio_text(record["predicted_gap_over_bsp"]))
        else:
            cells.append(f"{record['accuracy']:.1%}" if isfinite(record["accuracy"]) else "-")
        milliseconds, sent = target_cells(row)
        if self.shows_times:
            cells += [milliseconds, sent]
        else:
            cells.append("never" if milliseconds == "never" else sent)

        evidence = EVIDENCE_LABELS.get(record["evidence"], record["evidence"])
        verdict = f"{row.verdict}: {evidence}" if evidence else row.verdict
        self._line(f"{row.name:{NAME_WIDTH}} {summary}", cells, verdict)

        if row.verdict != "HOLDS":
            self.text(f"  {record['variant']}")
            if row.table.is_linear and row.curve_check.status is Status.NOT_APPLICABLE:
                self.text(f"  {row.curve_check.detail}")
        self._faults(row)

    def laws(
        self, table: ProblemTable, left_out: Mapping[str, str], laws: Sequence[LawRecord]
    ) -> None:
        """Print the laws that are left out or do not hold."""
        if left_out:
            names = (f"{name} ({reason})" for name, reason in left_out.items())
            self.text("", f"{table.name}, laws left out: {', '.join(names)}")
        if doubtful := [law for law in laws if law.verdict != "HOLDS"]:
            super().laws(table, {}, doubtful)

    def bounds(self, bounds: Sequence[BoundRecord]) -> None:
        """Print the proved bounds that do not hold."""
        if doubtful := [bound for bound in bounds if bound.verdict != "HOLDS"]:
            super().bounds(doubtful)

    def winners(self, rows: Sequence[CheckedRow]) -> None:
        """Leave the ranking to the columns."""
