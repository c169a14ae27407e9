"""The table of rates in the terminal and in its two files."""

from collections.abc import Sequence

from bench.harness.families import WHERE_THEOREMS_ARE
from bench.output.files import write_records
from bench.output.printer import Column
from bench.output.schema import EXPONENTIAL, NONCONVEX, ExponentRecord, by_method
from bench.question import QuestionOutput
from bench.rates import table
from bench.report.folder import ResultWriter

ONLY_NONCONVEX = ("bound_ratio", "tuned_bound_ratio")  # fields of an `ExponentRecord`
RATE_NAME_WIDTH = 20
RATE_COLUMNS = (
    Column("", "x", 8),
    Column("nonconvex", "a     b (proved)", 18),
    Column("convex", "a     b (proved)", 18),
    Column("strongly convex", "a     b (proved)", 18),
)


class Output(QuestionOutput[ExponentRecord]):
    """Prints each method's row as soon as it is judged."""

    always_prints_table = True

    def add(self, row: Sequence[ExponentRecord]) -> None:
        """Save and print one method's row."""
        starts_table = not self.records
        self.keep(row)
        if starts_table:
            self.printer.paragraph(table.EXPLANATION)
            self.printer.titles("method", *RATE_COLUMNS, name_width=RATE_NAME_WIDTH)
        self._print_row(row)

    def write(self, folder: ResultWriter) -> None:
        """Write the exponents of nonconvex losses, and in a second file the others."""
        entries = self.entries()
        nonconvex = [entry for entry in entries if entry["losses"] == NONCONVEX]
        convex = [
            {key: value for key, value in entry.items() if key not in ONLY_NONCONVEX}
            for entry in entries
            if entry["losses"] != NONCONVEX
        ]
        write_records(folder.path / "rates.json", nonconvex)
        write_records(folder.path / "convex_rates.json", convex)

    def _print_row(self, row: Sequence[ExponentRecord]) -> None:
        """Print one method's rates; with all exponents of a cell if `verbose`, or if it fails."""
        self.printer.line(table.method_label(row), table.cells(row), table.row_verdict(row))
        for losses, cell in table.by_losses(row).items():
            if self.printer.verbose or table.row_verdict(cell) != "HOLDS":
                ratio = table.bound_text(cell)
                self.printer.text(f"  {losses}, theorem {cell[0].theorem}; error/bound: {ratio}")
                for term in dict.fromkeys(record.term for record in cell):
                    self.printer.text(f"    {term} term: {table.term_text(cell, term)}")
        for reason in table.reasons(row):
            self.printer.text(f"  {reason}")

    def end_table(self) -> None:
        """Explain the letters and marks in the rows of rates; if `verbose`, also their limits."""
        exponents = self.records
        has_details = self.printer.verbose or table.row_verdict(exponents) != "HOLDS"
        not_in_x = ("c", table.CONSENSUS_STEP)
        explained = [one for one in exponents if has_details or one.variable not in not_in_x]
        if letters := table.variables_legend(explained):
            self.printer.paragraph(f"{letters}.")
        if any(record.term == EXPONENTIAL for record in exponents):
            self.printer.paragraph(table.EXPONENTIAL_LEGEND)
        for note in table.marks_legend([*by_method(exponents).values()]):
            self.printer.paragraph(note)

        if has_details:
            self.printer.text(
                "Below a row, each letter has its measured power, and in brackets the proved."
            )
            self.printer.paragraph(f"{table.bound_legend(exponents)}. {table.SAMPLING_ERROR}")
        if self.printer.verbose:
            for caveat in table.caveats(exponents):
                self.printer.paragraph(caveat)
            self.printer.paragraph(table.where_measured(exponents))
        self.printer.paragraph_once(WHERE_THEOREMS_ARE)
