"""The library's errors under their theorems' bounds, for the report, the manual and a lecture."""

from collections.abc import Callable, Mapping, Sequence

import numpy as np
lazy from matplotlib.axes import Axes
lazy from matplotlib.figure import Figure
lazy from matplotlib.lines import Line2D

from bench.output.schema import CONVEX, NONCONVEX, STRONGLY_CONVEX, BoundCurve, ExponentRecord
from bench.rates.table import PICTURED_ROWS

TITLE = "The library's error (solid) and its theorem's bound (dashed)"
SUBTITLE = (
    "{workers} workers with noise and different data. "
    "Each point has the step size with the least bound, not the least error."
)
ERROR_LABELS = {
    NONCONVEX: "mean squared gradient",
    CONVEX: "mean loss above the minimum",
    STRONGLY_CONVEX: "weighted mean loss above the minimum",
}
SETTING_NAMES = {"q": "variance factor", "H": "period", "s": "lead"}
ROW_COLOURS = dict(zip(PICTURED_ROWS, ("ink", "green", "blue", "orange"), strict=True))
SIZE = 12.0, 5.4  # inches
MARGINS = {"left": 0.07, "right": 0.975, "bottom": 0.2, "top": 0.81, "wspace": 0.38}
FONT_SIZE = 12
HEADROOM = 8  # the top of a panel, in initial errors; a larger bound says nothing


def pictured_curves(records: Sequence[ExponentRecord]) -> dict[str, dict[str, BoundCurve]]:
    """Return the curves of the picture by class of losses and row; none from an earlier file."""
    curves: dict[str, dict[str, BoundCurve]] = {}
    for record in records:
        row = record.method
        curve = record.bound_curve
        if curve and curve.steps and row in PICTURED_ROWS and record.losses in ERROR_LABELS:
            curves.setdefault(record.losses, {})[row] = curve
    return curves


def draw(records: Sequence[ExponentRecord], colour: Callable[[str], str]) -> Figure:
    """Return the picture of the `pictured_curves`. `colour` maps the report's colours to values."""
    curves = pictured_curves(records)
    figure = Figure(figsize=SIZE, facecolor=colour("paper"))
    panels = figure.subplots(ncols=len(curves), squeeze=False, gridspec_kw=MARGINS)[0]
    for axes, (losses, by_row) in zip(panels, curves.items(), strict=True):
        _draw_panel(axes, losses, by_row, colour)

    ink = colour("ink")
    by_row = next(iter(curves.values()))
    subtitle = SUBTITLE.format(workers=next(iter(by_row.values())).workers)
    figure.text(0.5, 0.95, TITLE, color=ink, fontsize=FONT_SIZE + 3, weight="bold", ha="center")
    figure.text(0.5, 0.9, subtitle, color=ink, fontsize=FONT_SIZE, ha="center")

    samples = [
        Line2D([], [], color=colour(ROW_COLOURS[row]), linewidth=6, label=_label(row, by_row[row]))
        for row in PICTURED_ROWS
        if row in by_row
    ]
    figure.legend(
        handles=samples,
        loc="lower center",
        ncols=len(samples),
        frameon=False,
        fontsize=FONT_SIZE,
        labelcolor=ink,
    )
    return figure


def _label(row: str, curve: BoundCurve) -> str:
    letters = curve.letters.items()
    settings = (f"{SETTING_NAMES.get(name, name)} {value:g}" for name, value in letters)
    return ", ".join([row, *settings])


def _draw_panel(
    axes: Axes, losses: str, by_row: Mapping[str, BoundCurve], colour: Callable[[str], str]
) -> None:
    for row, curve in by_row.items():
        line_colour = colour(ROW_COLOURS[row])
        steps, errors, bounds = np.array([curve.steps, curve.errors, curve.bounds], dtype=float)
        axes.plot(steps, errors, "o-", color=line_colour, linewidth=2.2, markersize=4.5)
        axes.plot(steps, bounds, "--", color=line_colour, linewidth=1.4)
        axes.fill_between(steps, errors, bounds, color=line_colour, alpha=0.1, linewidth=0)

    # All rows share their start and their values of T.
    ink = colour("ink")
    muted = colour("muted")
    start = curve.initial_error
    axes.axhline(start, color=muted, linewidth=1, linestyle=":")
    axes.text(steps[0], 1.3 * start, "initial error", color=muted, size=FONT_SIZE - 1)

    axes.set(xscale="log", yscale="log", facecolor="none")
    axes.set_ylim(top=HEADROOM * start)
    axes.set_xticks(steps[::2], [f"{T:,.0f}" for T in steps[::2]])
    axes.yaxis.set_major_formatter("{x:g}")
    axes.minorticks_off()

    axes.set_title(losses.capitalize(), color=ink, fontsize=FONT_SIZE + 1, weight="bold")
    axes.set_xlabel("steps T of each worker", color=ink, fontsize=FONT_SIZE)
    axes.set_ylabel(ERROR_LABELS[losses], color=ink, fontsize=FONT_SIZE)
    axes.tick_params(colors=muted, labelsize=FONT_SIZE - 1)
    axes.spines[["top", "right"]].set_visible(False)
    axes.spines[["left", "bottom"]].set_edgecolor(muted)
