"""Rank 0's side of the loss curves: it saves and prints each row when it is judged."""

from itertools import groupby

from bench.curves.files import RowWriter
from bench.curves.question import RowVerdict
from bench.curves.rows import CheckedRow
from bench.curves.short_terminal import ShortRowPrinter
from bench.curves.small_step import small_step_notice
from bench.curves.terminal import RowPrinter
from bench.question import Destination, Question, QuestionOutput
from bench.report.folder import ResultWriter


class Output(QuestionOutput[RowVerdict]):
    """Keeps the whole `rows` for the summary, and their verdicts as the records."""

    always_prints_table = True

    def __init__(self, question: Question[RowVerdict], destination: Destination) -> None:
        super().__init__(question, destination)
        self.rows: list[CheckedRow] = []
        self._writer = RowWriter(destination.folder) if destination.folder else None
        self._lines = RowPrinter(self.printer)
        if not self.printer.verbose:
            lists_networks = bool(destination.options.problems)
            self._lines = ShortRowPrinter(self.printer, lists_networks)

    def add(self, row: CheckedRow) -> None:
        """Save and print a judged row."""
        starts_table = not self.rows or self.rows[-1].table is not row.table
        self.rows.append(row)
        record = row.record
        self.keep([RowVerdict(record["problem"], row.name, row.verdict, record["evidence"])])

        if starts_table:
            self._lines.cluster(row.table, self.destination.network)
            self._lines.start_table(row)
        self._lines.row(row)

    def write(self, folder: ResultWriter) -> None:
        """Add the last row to the files."""
        assert self._writer is not None
        self._writer.add(self.rows[-1])

    def legend(self) -> None:
        """Print the footnotes of all tables."""
        if self.rows:
            self._lines.legend(self.rows, self.destination.network)

    def summary(self) -> None:
        """Print the notices about step sizes, and what the rows come to."""
        for table, group in groupby(self.rows, key=lambda row: row.table):
            rows = list(group)
            if notice := small_step_notice(rows):
                self.printer.text(notice)
            if names := ", ".join(row.name for row in rows if row.is_tuned_to_edge):
                notice = "a better step size may lie beyond the edge of the grid for"
                self.printer.paragraph(f"On {table.name}, {notice} {names}.")
        if self.rows:
            self._lines.summary(self.rows)
