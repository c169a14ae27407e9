"""The table of schedules in the terminal."""

from collections.abc import Sequence

from bench.output.files import write_records
from bench.question import QuestionOutput
from bench.report.folder import ResultWriter
from bench.schedules.table import ScheduleRecord, print_schedules


class Output(QuestionOutput[ScheduleRecord]):
    """Prints the table if it is asked for, or unless all of it holds."""

    def add(self, records: Sequence[ScheduleRecord]) -> None:
        """Save and print the table."""
        self.keep(records)
        if self.printer.verbose or any(record.verdict != "HOLDS" for record in records):
            print_schedules(self.printer.console, records)

    def write(self, folder: ResultWriter) -> None:
        """Write the records on one line, since their timelines are long."""
        write_records(folder.path / "schedules.json", self.entries(), indent=None)
