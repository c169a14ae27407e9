"""The report's twelve cells: four synchronization modes on three architectures."""

from collections.abc import Iterator, Sequence
from math import inf

import numpy as np

from bench.output.numbers import seconds, size
from bench.output.schema import ARCHITECTURES, SYNCHRONIZATIONS, CellRecord
from bench.report.markup import Markup, element, figure, intro, join
from bench.report.pictures import MODE_COLOURS, Axes, PlotLine, legend, panel, positive_values
from bench.report.tables import scrollable

INTRO = (
    "Every synchronization mode on every architecture. Each cell shows the algorithm that reaches "
    "the target first, with its simulated time and the bytes sent by all ranks until then. Stars "
    "mark the lowest values. Each algorithm has its best step size, and cells can also differ in "
    "their graph."
)


def section(cells: Sequence[CellRecord], with_plots: bool) -> Iterator[tuple[str, str, Markup]]:
    """Yield the section's id, title and content, if there are cells."""
    if not cells:
        return
    parts = [intro(INTRO), intro(cells[0].setting), _table(cells)]
    if with_plots:
        figures = (
            figure(title.capitalize(), plot, legend(lines)) for title, plot, lines in panels(cells)
        )
        parts.append(element("div", *figures, class_="pictures"))
    yield "cells", "Twelve cells", join(parts)


def _table(cells: Sequence[CellRecord]) -> Markup:
    best = {(cell.synchronization, cell.architecture): cell for cell in cells if cell.best_of_cell}
    fastest = min((_or_inf(cell.seconds_to_target) for cell in best.values()), default=inf)
    fewest_bytes = min((_or_inf(cell.bytes_to_target) for cell in best.values()), default=inf)

    rows = []
    for sync in SYNCHRONIZATIONS.values():
        entries = [best.get((sync, architecture)) for architecture in ARCHITECTURES.values()]
        shown = (_cell(cell, fastest, fewest_bytes) for cell in entries)
        rows.append(element("tr", element("th", sync, scope="row"), *shown))

    titles = (element("th", architecture, scope="col") for architecture in ARCHITECTURES.values())
    head = element("thead", element("tr", element("td", ""), *titles))
    table = element("table", head, element("tbody", *rows), class_="cells")
    return scrollable(table, "table of the twelve cells")


def _cell(record: CellRecord | None, fastest: float, fewest: float) -> Markup:
    if record is None:
        return element("td", element("small", "left out"))
    if record.seconds_to_target is None:
        return element("td", record.algorithm, element("small", record.outcome))
    values = []
    for text, is_best in (
        (seconds(record.seconds_to_target), record.seconds_to_target == fastest),
        (size(record.bytes_to_target), record.bytes_to_target == fewest),
    ):
        values.append(element("strong", f"{text} \u2605") if is_best else element("span", text))
    costs = element("small", values[0], ", ", values[1])
    return element("td", record.algorithm, costs, title=record.variant)


def _or_inf(value: float | None) -> float:
    return inf if value is None else value


def panels(cells: Sequence[CellRecord]) -> Iterator[tuple[str, Markup, list[PlotLine]]]:
    """Yield each architecture's name, its plot of loss against time, and the plotted lines."""
    colours = {name: MODE_COLOURS[sync] for sync, name in SYNCHRONIZATIONS.items()}
    y_label = "loss" if cells[0].f_star is None else "f - f*"

    # All panels share their ranges. Time ends when three quarters of the runs have ended.
    losses = [_curve(cell)[1] for cell in cells]
    positive = positive_values(losses)
    initial_loss = max(float(y[0]) for y in losses)
    y_range = (float(positive.min()) / 1.3, initial_loss * 1.3) if positive.size else None
    converged = [cell for cell in cells if cell.outcome != "diverged"]
    end_times = [_curve(cell)[0][-1] for cell in converged]
    end = float(np.quantile(end_times, 0.75)) if end_times else 1.0
    axes = Axes(
        "simulated time",
        y_label,
        log_y=y_range is not None,
        x_unit="seconds",
        x_range=(0.0, end),
        y_range=y_range,
    )

    for architecture in ARCHITECTURES.values():
        records = [cell for cell in converged if cell.architecture == architecture]
        ranked = sorted(records, key=lambda record: _or_inf(record.seconds_to_target))
        best = [cell for cell in ranked if cell.best_of_cell]
        others = [cell for cell in records if not cell.best_of_cell]

        lines = [PlotLine("", *_curve(cell), "muted", thin=True) for cell in others]
        for number, cell in enumerate(best, 1):
            label = f"{cell.synchronization}: {cell.algorithm}"
            colour = colours[cell.synchronization]
            lines.append(PlotLine(label, *_curve(cell), colour, number=number))

        first = best[0].algorithm if best else "none"
        alt = f"{architecture}: {y_label} against simulated time, first at the target: {first}"
        yield architecture, panel(lines, axes, alt), lines


def _curve(record: CellRecord) -> tuple[np.ndarray, np.ndarray]:
    """Return the simulated seconds and f - f* at each point."""
    x = np.array(record.curve.seconds, dtype=np.float64)
    return x, np.array(record.curve.loss, dtype=np.float64) - (record.f_star or 0.0)
