"""The table of speed-ups in the terminal."""

from collections.abc import Sequence

from bench.fastest import table
from bench.fastest.record import SpeedupRecord
from bench.output.tables import print_table
from bench.question import QuestionOutput


class Output(QuestionOutput[SpeedupRecord]):
    """Prints the table if it is asked for, or if a check fails."""

    def add(self, records: Sequence[SpeedupRecord]) -> None:
        """Save and print the table, and below it what does not hold."""
        self.keep(records)
        printer = self.printer
        failures = table.failures(records)
        if printer.verbose or failures:
            printer.text("", f"{records[0].setting} {table.legend(records)}")
            print_table(printer.console, table.terminal_table(records, printer.console.width))
            for sentence in failures:
                printer.text(sentence)
