"""The plots of a sweep. Each figure has one row of panels per problem and sharding."""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from itertools import cycle
from math import ceil
from pathlib import Path
from textwrap import fill
from typing import Any

import numpy as np
lazy from matplotlib.axes import Axes
lazy from matplotlib.figure import Figure
lazy from matplotlib.lines import Line2D

from bench.compare.sweep.tables import metric_label, rows_by_setting
from bench.output.files import PICTURE_CREATOR
from bench.output.schema import TEST_ACCURACY, SweepRecord, SweepRow
from bench.report.pictures import can_draw, plot_style, set_ticks
from mpiddl.arrays import Array
from mpiddl.system.inputs.errors import escaped
from mpiddl.system.saving import atomic_write

Styles = Mapping[str, Mapping[str, Any]]  # Matplotlib's line properties, by variant
type Panel = Callable[[Axes, str, Sequence[SweepRow], Styles], None]  # draws on axes, given a title

COSTS = {"seconds": "simulated time", "bytes": "bytes sent"}
MARKERS = "osv^DPX<>"  # nine, so that with ten colours 90 variants look different
TARGET_STYLE: dict[str, Any] = {"color": "black", "linestyle": ":", "linewidth": 0.8}
LOG_MARGIN = 1.15  # the factor between the outermost ticks and the frame
BAND_OPACITY = 0.15  # several bands may overlap
TITLE_LETTERS = 32  # in one line above a panel

# In inches. Two panels fill the width of a paper's text.
PANEL_WIDTH = 3.3
PANEL_HEIGHT = 2.4
LEGEND_LINE_HEIGHT = 0.2
LETTER_WIDTH = 0.065
LEGEND_SYMBOL_WIDTH = 0.55

MATPLOTLIB_SETTINGS: dict[Any, Any] = {
    "font.size": 8,
    "lines.linewidth": 1.2,
    "lines.markersize": 4,
    "markers.fillstyle": "none",  # so that no marker hides another
    "pdf.fonttype": 42,  # TrueType: publishers refuse the default, Type 3
    "savefig.dpi": 200,
    "text.parse_math": False,  # a name may contain "$"
}


def _scaled(row: SweepRow, scores: Sequence[float | None]) -> Array:
    """Return `scores` in the unit of the axis, with NaN for None, which Matplotlib leaves out."""
    return np.array(scores, dtype=float) * (100 if row.metric == TEST_ACCURACY else 1)


def _band(row: SweepRow, score: Array, deviation: Array) -> Array:
    """Return the lower and upper ends (2, m); those of an accuracy stay within 0 and 100 %."""
    ends = np.array([score - deviation, score + deviation])
    return ends.clip(0, 100) if row.metric == TEST_ACCURACY else ends


def _log_axis(ax: Axes, label: str, values: Sequence[float]) -> None:
    """Make the x axis logarithmic, with a tick at each of the `values`."""
    ticks = sorted(set(values))
    limits = (ticks[0] / LOG_MARGIN, ticks[-1] * LOG_MARGIN) if ticks else (1, 10)
    ax.set(xlim=limits, xscale="log", xlabel=label)
    ax.set_xticks(ticks, [f"{tick:g}" for tick in ticks])


def _score_axis(ax: Axes, title: str, row: SweepRow) -> None:
    ax.set(title=title, ylabel=fill(metric_label(row), TITLE_LETTERS))
    if row.target is not None:
        ax.axhline(_scaled(row, [row.target])[0], **TARGET_STYLE)


def _final_score(ax: Axes, title: str, rows: Sequence[SweepRow], styles: Styles) -> None:
    """Draw the final score against the number of workers."""
    for name, style in styles.items():
        line = [row for row in rows if row.name == name]
        score = _scaled(rows[0], [row.score for row in line])
        deviation = _scaled(rows[0], [row.score_std or 0 for row in line])
        errors = abs(_band(rows[0], score, deviation) - score)
        ax.errorbar([row.workers for row in line], score, errors, elinewidth=0.6, **style)

    _log_axis(ax, "workers", [row.workers for row in rows])
    _score_axis(ax, title, rows[0])


def _cost(cost: str, ax: Axes, title: str, rows: Sequence[SweepRow], styles: Styles) -> None:
    """Draw the time or the bytes to the target against the number of workers."""
    column = f"{cost}_to_target"
    for name, style in styles.items():
        line = [row for row in rows if row.name == name]
        values = [getattr(row, column) or np.nan for row in line]  # a log scale has no zero
        errors = [getattr(row, f"{column}_std") or 0 for row in line]
        ax.errorbar([row.workers for row in line], values, errors, elinewidth=0.6, **style)

    _log_axis(ax, "workers", [row.workers for row in rows])
    ax.set(title=title, ylabel=f"{COSTS[cost]} to target")

    costs = [getattr(row, column) for row in rows]
    if any(costs):
        ax.set_yscale("log")
        set_ticks(ax.yaxis, log=True, unit=cost, integer=False)
    else:
        ax.set_yticks([])
        missing = "unknown" if any(row.cost_is_unknown for row in rows) else "not reached"
        note = "zero" if 0 in costs else missing
        ax.text(0.5, 0.5, note, ha="center", transform=ax.transAxes)


def _step_sizes(
    workers: int, ax: Axes, title: str, rows: Sequence[SweepRow], styles: Styles
) -> None:
    """Draw the final score of the first seed against the step size."""
    tried = []
    for row in rows:
        if row.workers == workers and row.step_size is not None:
            grid = [trial.step_size for trial in row.trials if trial.step_size]
            ax.plot(grid, _scaled(row, [trial.score for trial in row.trials]), **styles[row.name])
            tried += grid

    _log_axis(ax, "step size", tried)
    _score_axis(ax, f"{title}, {workers} workers", rows[0])


def _curves(
    column: str, workers: int, ax: Axes, title: str, rows: Sequence[SweepRow], styles: Styles
) -> None:
    """Draw the score against steps, seconds or bytes, with a band of one standard deviation."""
    for row in rows:
        if row.workers != workers or row.curve is None:
            continue
        # The untrained model is left out: it would squeeze all curves into the top of the panel.
        x = getattr(row.curve, column)[1:]
        score = _scaled(row, row.curve.score[1:])
        style = styles[row.name]
        ax.plot(x, score, **style)

        if any(row.curve.score_std):
            deviation = _scaled(row, row.curve.score_std[1:])
            low, high = _band(row, score, deviation)
            ax.fill_between(x, low, high, color=style["color"], alpha=BAND_OPACITY, linewidth=0)

    ax.set_xlabel(COSTS.get(column, "steps per worker"))
    if column in COSTS:
        # Costs differ by orders of magnitude, but a single worker sends nothing.
        is_log = 0 < ax.dataLim.x0 < np.inf
        ax.set_xscale("log" if is_log else "linear")
        set_ticks(ax.xaxis, log=is_log, unit=column, integer=False)
    _score_axis(ax, f"{title}, {workers} workers", rows[0])


def _losses(workers: int, ax: Axes, title: str, rows: Sequence[SweepRow], styles: Styles) -> None:
    """Draw the training loss against steps, with a band of one standard deviation."""
    curves = {row.name: row.curve for row in rows if row.workers == workers and row.curve}
    for name, curve in curves.items():
        steps, loss, deviation = np.array([curve.steps, curve.loss, curve.loss_std], dtype=float)
        ax.plot(steps, loss, **styles[name])
        band = loss - deviation, loss + deviation
        ax.fill_between(steps, *band, color=styles[name]["color"], alpha=BAND_OPACITY, linewidth=0)

    ax.set(title=f"{title}, {workers} workers", xlabel="steps per worker", ylabel="training loss")
    if curves and all((loss or 0) > 0 for curve in curves.values() for loss in curve.loss):
        ax.set_yscale("log")
        set_ticks(ax.yaxis, log=True, unit="plain", integer=False)


def _figure(summary: SweepRecord, panels: Sequence[Panel], has_target: bool = True) -> Figure:
    labels = {
        row.name: escaped(row.name) + ("" if row.step_size else " (untuned)")
        for row in summary.rows
    }
    markers = cycle(MARKERS)
    styles: Styles = {
        name: {"color": f"C{index}", "marker": next(markers)} for index, name in enumerate(labels)
    }
    legend = [Line2D([], [], label=labels[name], **style) for name, style in styles.items()]
    if has_target:
        legend.append(Line2D([], [], label="target", **TARGET_STYLE))

    # The legend stands above the panels, and takes as many lines as it needs.
    groups = rows_by_setting(summary)
    width = PANEL_WIDTH * max(2, len(panels))
    entry_width = LEGEND_SYMBOL_WIDTH + LETTER_WIDTH * max(map(len, labels.values()))
    legend_lines = ceil(len(legend) / max(1, width // entry_width))
    height = PANEL_HEIGHT * len(groups) + LEGEND_LINE_HEIGHT * (legend_lines + 1)
    figure = Figure(figsize=(width, height), layout="constrained")
    columns = ceil(len(legend) / legend_lines)
    figure.legend(handles=legend, loc="outside upper center", ncols=columns, frameon=False)

    grid = figure.subplots(len(groups), len(panels), squeeze=False)
    for axes, (title, rows) in zip(grid, groups.items(), strict=True):
        for ax, panel in zip(axes, panels, strict=True):
            panel(ax, title, rows, styles)
            ax.set_title(fill(escaped(ax.get_title()), TITLE_LETTERS))
            ax.minorticks_off()
            ax.grid(alpha=0.3)
    return figure


def save(folder: Path, summary: SweepRecord) -> list[str]:
    """Write the figures as PNG and PDF, and return their file names; none without Matplotlib."""
    if not can_draw():
        return []

    counts = sorted({row.workers for row in summary.rows})
    figures: dict[str, list[Panel]] = {
        "steps": [partial(_curves, "steps", workers) for workers in counts],
        "bytes": [partial(_curves, "bytes", workers) for workers in counts],
        "time": [partial(_curves, "seconds", workers) for workers in counts],
        "workers": [_final_score, partial(_cost, "seconds"), partial(_cost, "bytes")],
        "step-sizes": [partial(_step_sizes, workers) for workers in counts],
        "training-loss": [partial(_losses, workers) for workers in counts],
    }

    written = []
    with plot_style(MATPLOTLIB_SETTINGS):
        for name, panels in figures.items():
            figure = _figure(summary, panels, name != "training-loss")
            for suffix in ("png", "pdf"):
                with atomic_write(folder / f"{name}.{suffix}") as file:
                    figure.savefig(file, format=suffix, metadata={"Creator": PICTURE_CREATOR})
                written.append(f"{name}.{suffix}")
    return written
