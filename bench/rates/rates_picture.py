"""One picture of the table of rates, for the report and the manual.

Each method has two panels: the error against T, and against n and the x of its added term. Both
axes show multiples of the first run's values, so that all terms fit, and only their slopes differ.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

import numpy as np
lazy from matplotlib.axes import Axes
lazy from matplotlib.figure import Figure
lazy from matplotlib.ticker import FuncFormatter, LogLocator

from bench.output.schema import (
    CONVEX,
    LEADING,
    NONCONVEX,
    STRONGLY_CONVEX,
    ExponentRecord,
    by_method,
)
from bench.rates import table
from mpiddl.arrays import Array

METHODS_PER_LINE = 3
METHOD_WIDTH = 3.6  # inches, as is the height
METHOD_HEIGHT = 1.85
PANEL_MARGINS = {"left": 0.175, "right": 0.96, "bottom": 0.25, "top": 0.85, "wspace": 0.45}
MARKERS = {NONCONVEX: "o", CONVEX: "x", STRONGLY_CONVEX: "s"}
LEGEND_TITLE = "The error on log-log axes, as a multiple of\nthe first run's. Lines: proved slopes."
CAPTION = "Marks: measured. Lines: the proved slopes. All values are multiples of the first run's."


class Series(NamedTuple):
    """The errors of `record` at multiples of a variable, and the theorem's slope in that."""

    record: ExponentRecord
    multiples: Array
    slope: float


def draw(records: Sequence[ExponentRecord], colour: Callable[[str], str]) -> Figure:
    """Return the picture. `colour` maps the report's names of colours to values."""
    rows = by_method([record for record in records if record.measured is not None])
    lines = len(rows) // METHODS_PER_LINE + 1  # with room for the legend
    size = METHOD_WIDTH * METHODS_PER_LINE, METHOD_HEIGHT * lines
    figure = Figure(figsize=size, facecolor=colour("paper"))

    for index, (method, row) in enumerate(rows.items()):
        left, right = _panels(figure, index, lines)
        left.set_title(method, loc="left", fontsize=9, fontweight="bold", color=colour("ink"))
        cells = table.by_losses(row).values()

        against_steps = (_in_own_variable(record) for record in row if record.variable == "T")
        _draw_panel(left, [*against_steps], "multiple of T", colour)
        left.set_ylabel("multiple of the error", fontsize=8, color=colour("ink"), labelpad=1)

        in_n_and_x = [one for cell in cells for one in _in_n_and_x(cell)]
        _draw_panel(right, in_n_and_x, f"multiple of {_n_and_x(row)}", colour)

    place, _ = _panels(figure, len(rows), lines, count=1)
    _draw_legend(place, [*table.by_losses(records)], colour)
    return figure


def _panels(figure: Figure, index: int, lines: int, count: int = 2) -> tuple[Axes, Axes]:
    """Return the first and the last of `count` panels in the place of one method."""
    line, column = divmod(index, METHODS_PER_LINE)
    grid = figure.add_gridspec(
        ncols=count,
        left=(column + PANEL_MARGINS["left"]) / METHODS_PER_LINE,
        right=(column + PANEL_MARGINS["right"]) / METHODS_PER_LINE,
        bottom=(lines - line - 1 + PANEL_MARGINS["bottom"]) / lines,
        top=(lines - line - 1 + PANEL_MARGINS["top"]) / lines,
        wspace=PANEL_MARGINS["wspace"],
    )
    panels = [figure.add_subplot(grid[0, panel]) for panel in range(count)]
    return panels[0], panels[-1]


def _n_and_x(row: Sequence[ExponentRecord]) -> str:
    """Return what a method's second panel varies."""
    x = table.x_formula(row)
    return {"1": "n", table.SEE_NOTE: "n or x"}.get(x, f"n or {x}")


def _relative(values: Sequence[float | None]) -> Array:
    array = np.array(values, dtype=float)
    return array / array[:1]


def _in_own_variable(record: ExponentRecord) -> Series:
    return Series(record, _relative(record.values), float(table.proved_power(record)))


def _in_n_and_x(cell: Sequence[ExponentRecord]) -> Iterator[Series]:
    """Yield the leading term against n, and the added term against x, once for each letter of x."""
    for record in cell:
        if (record.term, record.variable) == (LEADING, "n"):
            yield _in_own_variable(record)

    for record, power_in_x in table.letters_of_x(cell):
        multiples = _relative(record.values) ** float(power_in_x)
        yield Series(record, multiples, float(table.proved_power(record) / power_in_x))


@np.errstate(all="ignore")  # a failed run may have any errors
def _draw_panel(
    axes: Axes, series: Sequence[Series], label: str, colour: Callable[[str], str]
) -> None:
    for record, multiples, slope in series:
        term_colour = colour("blue" if record.term == LEADING else "orange")
        axes.plot(multiples, multiples**slope, color=term_colour, linewidth=0.8)
        axes.plot(
            multiples,
            _relative(record.errors),
            linestyle="none",
            marker=MARKERS.get(record.losses, "."),
            markersize=4.5,
            markerfacecolor="none",
            color=term_colour,
        )

    axes.set(xscale="log", yscale="log", facecolor="none")
    for axis in axes.xaxis, axes.yaxis:
        axis.set_major_locator(LogLocator(base=2, numticks=6))
        axis.set_major_formatter(FuncFormatter(_multiple))
    axes.minorticks_off()
    axes.set_xlabel(label, fontsize=8, color=colour("ink"), labelpad=1)
    axes.tick_params(colors=colour("muted"), labelsize=8, pad=1)
    axes.spines[["top", "right"]].set_visible(False)
    axes.spines[["left", "bottom"]].set_edgecolor(colour("muted"))
    axes.grid(color=colour("rule"), linewidth=0.5)


def _multiple(value: float, position: int) -> str:
    return f"×{value:g}" if value >= 1 else f"×1/{1 / value:g}"


def _draw_legend(axes: Axes, classes: Sequence[str], colour: Callable[[str], str]) -> None:
    ink = colour("ink")
    axes.plot([], [], color=colour("blue"), label="leading term, against T and n")
    axes.plot([], [], color=colour("orange"), label="added term, against T and x")
    for losses in classes:
        marker = MARKERS.get(losses, ".")
        axes.plot([], [], marker, color=ink, markerfacecolor="none", label=f"measured, {losses}")

    legend = axes.legend(
        loc="center", frameon=False, fontsize=8, labelcolor=ink, title=LEGEND_TITLE
    )
    legend.get_title().set(color=ink, fontsize=8)
    axes.set_axis_off()
