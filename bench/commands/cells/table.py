"""Terminal tables of the twelve cells; imported on rank 0 only.

A cell is one synchronization mode (labelled in `WHEN`) on one architecture (in `WHOM`). A result's
`took` is its time and bytes to the target loss, or None if it never gets there.
"""

from __future__ import annotations

from rich.console import Console
from rich.table import Table
from rich.text import Text

from bench.commands.cells.results import Result, Results
from bench.output.numbers import seconds, size
from bench.output.schema import WHEN, WHOM


def show(console: Console, results: Results) -> None:
    """Print the table of cells and the table of all algorithms."""
    console.print(f"\n{results.setting}\n", markup=False)
    console.print(_cells(results))
    console.print("* best in the table; time is simulated, bytes are summed over ranks\n")
    console.print(_algorithms(results))
    console.print(
        "* best of its cell; time and bytes are counted until the target is first reached;"
    )
    console.print("f - f* is the final value")
    for one, reason in results.cells.left_out.items():
        console.print(f"left out: {one.name}: {reason}", markup=False)


def _cells(results: Results) -> Table:
    """Return a row per synchronization and a column per architecture.

    Each cell shows its best algorithm with its time and bytes to the target; * marks the
    shortest time and the fewest bytes in the table.
    """
    best = results.best
    reached = [result.took for result in best.values() if result.took]
    fastest = min((took.seconds for took in reached), default=0.0)
    fewest = min((took.bytes for took in reached), default=0.0)
    table = Table(box=None, pad_edge=False, padding=(0, 3, 1, 0))
    for name in ("", *WHOM.values()):
        table.add_column(name)
    for sync, name in WHEN.items():
        cells = [_shown(best.get((sync, architecture)), fastest, fewest) for architecture in WHOM]
        table.add_row(Text(name, style="bold"), *cells)
    return table


def _shown(result: Result | None, fastest: float, fewest: float) -> Text:
    """Return the text of one cell."""
    if result is None:
        return Text("left out", style="dim")
    text, took = Text(result.algorithm.name), result.took
    if took is None:
        return text.append(f"\n{result.outcome}", style="dim")
    for value, is_best in (
        (seconds(took.seconds), took.seconds == fastest),
        (size(took.bytes), took.bytes == fewest),
    ):
        text.append(f"\n{value}{' *' * is_best}", style="bold green" if is_best else "")
    return text


def _algorithms(results: Results) -> Table:
    """Return a row per algorithm, ordered by cell, with its step size and final f - f*."""
    best = {id(result) for result in results.best.values()}
    table = Table(box=None, pad_edge=False, padding=(0, 3, 0, 0))
    for name in ("", "algorithm", "variant"):
        table.add_column(name)
    for name in ("time", "bytes", "f - f*"):
        table.add_column(name, justify="right")
    for result in results.all:
        took = result.took
        # gam: the step size
        table.add_row(
            "*" if id(result) in best else "",
            result.algorithm.name,
            str(result.algorithm.entry.variant(result.gam)).replace(" / identity / whole", ""),
            seconds(took.seconds) if took else result.outcome,
            size(took.bytes) if took else "",
            "" if result.outcome == "diverged" else f"{result.gap:.2e}",
        )
    return table
