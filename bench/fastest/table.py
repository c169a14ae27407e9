"""The cells and sentences of the table of speed-ups, for the terminal and the report."""

from collections.abc import Sequence

from rich.table import Table
from rich.text import Text

from bench.fastest.record import SpeedupRecord
from bench.output.numbers import format_plain
from bench.output.schema import by_method
from bench.output.tables import plain_table
from mpiddl.system.inputs.errors import escaped
from theory.common.tables import table_lines

ROUND_TOLERANCE = 0.1  # relative; the formulas ignore contention for a port
MARKS = {"wins": "*", "ties": "="}


def legend(records: Sequence[SpeedupRecord]) -> str:
    """Explain the marks that the table has."""
    seeds = max(len(record.speedups) for record in records)
    standings = {record.standing for record in records}

    sentences = ["A speed-up above 1 is faster than synchronous SGD."]
    if seeds == 1:
        sentences.append("One seed cannot show a winner: give more with --seeds.")
    elif seeds:
        sentences.append(f"It is a mean over {seeds} seeds.")
    if "wins" in standings:
        sentences.append("* marks the winner at these step sizes.")
    if "ties" in standings:
        sentences.append("= marks the rows that no other clearly beats with these seeds.")
    if any(record.verdict for record in records):
        sentences.append(
            f"HOLDS means that the time of a round is within {ROUND_TOLERANCE:.0%} of its formula."
        )
    if any(record.at_grid_edge for record in records):
        sentences.append("! marks an edge of the grid: a better step size may lie outside.")
    if any(record.speedup is None for record in records):
        sentences.append("never: a run diverged, or was stopped before the target.")
    return " ".join(sentences)


def step_sizes(row: Sequence[SpeedupRecord]) -> str:
    """Return a row's step size, or their range if the clusters have different best ones."""
    values = sorted({record.step_size for record in row if record.step_size is not None})
    if not values:
        return "-"
    ends = dict.fromkeys([f"{values[0]:.3g}", f"{values[-1]:.3g}"])
    return "-".join(ends) + ("!" if any(record.at_grid_edge for record in row) else "")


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


def terminal_table(records: Sequence[SpeedupRecord], width: int) -> Table:
    """Return a row for each method and a column for each cluster; titles wrap to fit `width`."""
    has_verdicts = any(record.verdict for record in records)
    last_column = ["verdict"] if has_verdicts else []
    table = plain_table("method", "lr", *clusters(records), *last_column, ruled=False)
    for method, row in by_method(records).items():
        verdict = [row_verdict(row) or "-"] if has_verdicts else []
        table.add_row(Text(escaped(method)), step_sizes(row), *map(cell, row), *verdict)

    if max(map(len, table_lines(table))) > width:
        for column in table.columns:
            column.header = str(column.header).replace(" ", "\n")
    return table
