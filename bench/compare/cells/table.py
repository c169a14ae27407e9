"""Terminal tables of the synchronization x architecture cells; imported on rank 0 only."""

from rich.console import Console
from rich.table import Table
from rich.text import Text

from bench.compare.cells.results import AlgorithmResult, CellResults
from bench.output.numbers import seconds, size
from bench.output.schema import ARCHITECTURES, SYNCHRONIZATIONS

CELLS_LEGEND = """\
* best in the table; time is simulated, bytes are summed over ranks
Each cell shows its fastest algorithm at its best step size, so cells can also differ in their
graph or method. To change one thing at a time, compare the variant strings below.
"""
ALGORITHMS_LEGEND = """\
* best of its cell; time and bytes are counted until the target is first reached
f - f* is the final loss above the minimum; an asp run ends with its fastest worker, so it has
taken fewer gradients"""


def show(console: Console, results: CellResults) -> None:
    """Print the table of cells and the table of all algorithms."""
    console.print(f"\n{results.description}\n", markup=False)
    console.print(_cells(results))
    console.print(CELLS_LEGEND)
    console.print(_algorithms(results))
    console.print(ALGORITHMS_LEGEND)
    for algorithm, reason in results.cells.left_out.items():
        console.print(f"left out: {algorithm.name}: {reason}", markup=False)


def _cells(results: CellResults) -> Table:
    best = results.best
    reached = [result.cost for result in best.values() if result.cost]
    fastest = min((cost.seconds for cost in reached), default=0.0)
    fewest = min((cost.bytes for cost in reached), default=0.0)

    table = Table("", *ARCHITECTURES.values(), box=None, pad_edge=False, padding=(0, 3, 1, 0))
    for sync, name in SYNCHRONIZATIONS.items():
        cells = (
            _cell_text(best.get((sync, architecture)), fastest, fewest)
            for architecture in ARCHITECTURES
        )
        table.add_row(Text(name, style="bold"), *cells)
    return table


def _cell_text(result: AlgorithmResult | None, fastest: float, fewest: float) -> Text:
    """Return a cell's algorithm, time and bytes, with a star at the table's best values."""
    if result is None:
        return Text("left out", style="dim")
    text = Text(result.algorithm.name)
    cost = result.cost
    if cost is None:
        return text.append(f"\n{result.status}", style="dim")

    for value, is_best in (
        (seconds(cost.seconds), cost.seconds == fastest),
        (size(cost.bytes), cost.bytes == fewest),
    ):
        if is_best:
            text.append(f"\n{value} *", style="bold green")
        else:
            text.append(f"\n{value}")
    return text


def _algorithms(results: CellResults) -> Table:
    best = {id(result) for result in results.best.values()}
    table = Table("", "algorithm", "variant", box=None, pad_edge=False, padding=(0, 3, 0, 0))
    for name in ("time", "bytes", "f - f*"):
        table.add_column(name, justify="right")

    for result in results.all:
        cost = result.cost
        variant = str(result.algorithm.spec.variant(result.step_size))
        table.add_row(
            "*" if id(result) in best else "",
            result.algorithm.name,
            variant.replace(" / identity / whole", ""),
            seconds(cost.seconds) if cost else result.status,
            size(cost.bytes) if cost else "",
            "" if result.status == "diverged" else f"{result.gap:.2e}",
        )
    return table
