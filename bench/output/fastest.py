"""The cells and sentences of the table of speed-ups, for the terminal and the report."""

from collections.abc import Sequence

from rich.table import Table

from bench.output.numbers import format_plain
from bench.output.schema import SpeedupRecord, by_method
from bench.output.tables import plain_table

ROUND_TOLERANCE = 0.1  # relative; the formulas ignore contention for a port
MARKS = {"wins": "*", "ties": "="}
LEGEND = f"* wins; = ties. HOLDS: a round's time is within {ROUND_TOLERANCE:.0%} of its formula."


def clusters(records: Sequence[SpeedupRecord]) -> list[str]:
    """Return the names of the columns."""
    return [*dict.fromkeys(record.cluster for record in records)]


def cell(record: SpeedupRecord) -> str:
    """Return the speed-up, with the mark of a winner or a tie."""
    if record.speedup is None:
        return "never"
    return f"{MARKS.get(record.standing, '')} {record.speedup:.2f}".strip()


def row_verdict(row: Sequence[SpeedupRecord]) -> str:
    """Return the worst verdict of a row; empty if it has no formula."""
    verdicts = {record.verdict for record in row}
    return next((verdict for verdict in ("FAILS", "HOLDS") if verdict in verdicts), "")


def failures(records: Sequence[SpeedupRecord]) -> list[str]:
    """Return a sentence for each round that misses its formula."""
    return [
        f"{record.method} with {record.cluster}: a round takes as long as "
        f"{format_plain(record.round_time, 3)} gradients, and its formula gives "
        f"{format_plain(record.predicted_round_time, 3)}"
        for record in records
        if record.verdict == "FAILS"
    ]


def terminal_table(records: Sequence[SpeedupRecord]) -> Table:
    """Return a row for each method, with a column for each cluster."""
    table = plain_table("method", *clusters(records), "verdict", ruled=False)
    for method, row in by_method(records).items():
        table.add_row(method, *map(cell, row), row_verdict(row) or "-")
    return table
