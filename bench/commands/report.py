"""The command `report DIR`: rebuild report.html from a result folder."""

from bench.harness.root import communicator
from bench.options import Options


def report(options: Options) -> None:
    """Write the report on rank 0 and print its path."""
    with communicator() as comm:
        first = comm.rank == 0
    if first and options.out is not None:
        from bench.output.console import open_console
        from bench.report import write_report

        open_console().print(f"written: {write_report(options.out)}", markup=False, soft_wrap=True)
