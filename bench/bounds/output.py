"""The table of proved bounds in the terminal."""

from collections.abc import Sequence

from bench.bounds.record import BoundRecord
from bench.bounds.table import LEGEND, cells, introduction, omissions
from bench.output.printer import Column
from bench.question import QuestionOutput

BOUND_COLUMNS = (
    Column("rate", "measured", 8),
    Column("", "proved", 7),
    Column("noise", "measured", 8),
    Column("", "proved", 6),
    Column("bias", "measured", 8),
    Column("", "proved", 6),
    Column("nonconvex", "measured", 9),
    Column("", "proved", 6),
    Column("bugs", "caught", 6),
)


class Output(QuestionOutput[BoundRecord]):
    """Prints the whole table, since this question runs only when it is asked for."""

    def add(self, bounds: Sequence[BoundRecord]) -> None:
        """Save and print the table."""
        self.keep(bounds)
        self.printer.text("", *introduction(bounds[0]))
        self.printer.explain(LEGEND)
        self.printer.titles("rule", *BOUND_COLUMNS)
        for bound in bounds:
            self.printer.line(bound.rule, cells(bound), bound.verdict)
            if bound.reason:
                self.printer.text(f"  {bound.reason}")
        for sentence in omissions(bounds):
            self.printer.describe(sentence)
