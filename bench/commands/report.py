"""The command `report DIR`: rebuild report.html from a result folder."""

from argparse import ArgumentParser as Parser
from dataclasses import dataclass
from pathlib import Path

from bench.harness.root import communicator
from bench.options import Options
from bench.options.flags import add_result_folder
lazy from bench.output.console import open_console
lazy from bench.run.report import write_report


@dataclass(frozen=True)
class ReportOptions(Options):
    """The options of `report`."""

    out: Path  # the result folder

    @staticmethod
    def add_arguments(parser: Parser) -> None:
        """Declare the flags."""
        add_result_folder(parser)


def report(options: ReportOptions) -> None:
    """Write the report on rank 0 and print its path."""
    with communicator() as comm:
        first = comm.rank == 0
    if first:
        open_console().print(f"written: {write_report(options.out)}", markup=False, soft_wrap=True)
