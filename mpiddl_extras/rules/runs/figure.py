"""The figure of a comparison, made for print: a curve is told by its marker, also in grey."""

from collections.abc import Mapping, Sequence
from functools import partial
from io import BytesIO
from math import ceil

import numpy as np
lazy from matplotlib import rc_context
lazy from matplotlib.axes import Axes
lazy from matplotlib.figure import Figure

from bench.report.pictures import can_draw
from mpiddl.arrays import Array
from mpiddl.errors import ConfigurationError
from mpiddl.system.inputs.errors import escaped

COLUMN_OF_UNIT = {"steps": "step", "rounds": "rounds", "upload": "upload", "bytes": "bytes"}
AXIS_LABELS = {
    "steps": "gradients per worker",
    "rounds": "communication rounds",
    "upload": "bytes uploaded per worker",
    "bytes": "bytes of all workers",
}
FORMULAS = {
    "f - f*": r"$f(x) - f^\star$",
    "|grad f|^2": r"$\|\nabla f(x)\|^2$",
    "|x - x*|^2": r"$\|x - x^\star\|^2$",
}
# The lengths of these three have no common factor, so their combinations repeat late.
COLOURS = ("#0072b2", "#d55e00", "#009e73", "#000000", "#cc79a7", "#e69f00", "#56b4e9")
MARKERS = "os^Dv*PXh<>"
DASHES = ("-", "--", "-.")
MARKERS_PER_CURVE = 6
PANEL_WIDTH = 4.0  # inches
PANEL_HEIGHT = 2.9
LEGEND_ROW_HEIGHT = 0.2
LETTER_WIDTH = 0.07
HANDLE_LETTERS = 8  # the width of a legend's sample line and its margins
MAX_SHOWN = 100  # as a multiple of the initial value; a divergence would flatten the other curves
MIN_SHOWN = 1e-3  # as a multiple of the target; exact gradients go on to the rounding error
MAX_LINEAR_SPREAD = 20  # between the longest curve and the shortest, on a linear axis
EARLY_SHARE = 0.25  # of the steps, whose accuracy or loss may lie outside the panel
ZOOM_MARGINS = 0.5, 0.08  # on the worse side and the better, as shares of the range that is shown
PNG_DPI = 130


def draw(
    curves: Mapping[str, Mapping[str, Array]],
    units: Sequence[str],
    quantity: str,
    target: float,
    to_the_end: bool = False,
) -> Figure:
    """Return a panel for each of `units`. The keys of `curves` are the legend's labels.

    A curve ends far below the target, unless it is drawn `to_the_end`.
    """
    if not can_draw():
        raise ConfigurationError("plots need Matplotlib: pip install matplotlib")
    labels = [*map(escaped, curves), "target"]
    label_width = LETTER_WIDTH * (max(map(len, labels)) + HANDLE_LETTERS)
    width = max(PANEL_WIDTH * len(units), label_width)
    columns = min(len(labels), int(width / label_width))
    height = PANEL_HEIGHT + LEGEND_ROW_HEIGHT * ceil(len(labels) / columns)
    figure = Figure((width, height), layout="constrained")

    for number, unit in enumerate(units, 1):
        axes = figure.add_subplot(1, len(units), number, xlabel=AXIS_LABELS[unit])
        axes.set_ylabel(FORMULAS.get(quantity, quantity))
        _draw_panel(axes, [*curves.values()], COLUMN_OF_UNIT[unit], quantity, target, to_the_end)
        for line, label in zip(axes.lines, labels, strict=True):
            line.set_label(label.replace("$", r"\$"))  # for a legend of the user's own

    # Labels are set afterwards, or one that starts with _ would be left out.
    legend = figure.legend(
        axes.lines,
        [""] * len(labels),
        loc="outside lower center",
        ncols=columns,
        frameon=False,
        fontsize="small",
        handlelength=3,
    )
    for text, label in zip(legend.texts, labels, strict=True):
        text.set(text=label, parse_math=False)
    vars(figure)["_repr_png_"] = partial(as_bytes, figure, "png")
    return figure


def _draw_panel(
    axes: Axes,
    curves: Sequence[Mapping[str, Array]],
    column: str,
    quantity: str,
    target: float,
    to_the_end: bool,
) -> None:
    is_accuracy = quantity.endswith("accuracy")
    floor = -np.inf if is_accuracy or to_the_end else MIN_SHOWN * target
    ceiling = np.inf if is_accuracy else MAX_SHOWN * curves[0]["gap"][0]

    positions = []  # of each curve on the horizontal axis, up to its first point below the floor
    for curve in curves:
        below = np.flatnonzero(curve["gap"] < floor)
        positions.append(curve[column][: below[0] + 1] if below.size else curve[column])
    ends = [x[-1] for x in positions]
    log_x = max(ends) > MAX_LINEAR_SPREAD * min(filter(None, ends), default=np.inf)

    for index, (curve, x) in enumerate(zip(curves, positions, strict=True)):
        y, low, high = (
            np.where(curve["gap"] < ceiling, curve.get(key, curve["gap"]), np.nan)[: len(x)]
            for key in ("gap", "low", "high")
        )
        colour = COLOURS[index % len(COLOURS)]
        axes.plot(
            x,
            y,
            color=colour,
            linestyle=DASHES[index % len(DASHES)],
            linewidth=1.2,
            marker=MARKERS[index % len(MARKERS)],
            markersize=5,
            markerfacecolor="white" if index % 2 else colour,
            markevery=_marked(x, log_x, offset=(index + 1) / (len(curves) + 1)),
        )
        if (low < high).any():
            axes.fill_between(x, low, np.minimum(high, ceiling), color=colour, alpha=0.18, lw=0)

    axes.axhline(target, color="grey", linestyle=":", linewidth=1)
    if not is_accuracy and axes.dataLim.y1 > 0:
        axes.set_yscale("log")
        axes.set_ylim(bottom=max(floor, axes.get_ylim()[0]))
    if is_accuracy or quantity == "loss":
        _zoom(axes, curves, target, is_accuracy)

    if log_x:
        axes.set_xscale("log", nonpositive="mask")
    elif column in ("upload", "bytes"):
        axes.ticklabel_format(axis="x", scilimits=(0, 3), useMathText=True)
    else:
        axes.locator_params(axis="x", integer=True)
    axes.grid(alpha=0.25, linewidth=0.5)


def _zoom(
    axes: Axes, curves: Sequence[Mapping[str, Array]], target: float, is_accuracy: bool
) -> None:
    """Fit the vertical axis to the later part of the curves.

    An accuracy or a loss levels off, so the first steps would take up most of the panel.
    """
    later = [np.array([target])]
    for curve in curves:
        change = curve["gap"][-1] - curve["gap"][0]
        has_trained = change > 0 if is_accuracy else change < 0
        if has_trained:
            is_later = curve["step"] >= EARLY_SHARE * curve["step"][-1]
            later += [curve.get(key, curve["gap"])[is_later] for key in ("gap", "low", "high")]

    scale = axes.yaxis.get_transform()
    heights = scale.transform(np.concatenate(later))
    if 0 < (span := np.ptp(heights)) < np.inf:
        below, above = ZOOM_MARGINS if is_accuracy else ZOOM_MARGINS[::-1]
        ends = np.array([heights.min() - below * span, heights.max() + above * span])
        bottom, top = np.clip(scale.inverted().transform(ends), *axes.get_ylim())
        axes.set_ylim(bottom, top)


def _marked(x: Array, log_x: bool, offset: float) -> list[int]:
    """Return evenly spaced points; an `offset` below 1 keeps those of equal curves apart."""
    places = np.log(np.maximum(x, x[np.argmax(x > 0)] or 1)) if log_x else x
    shares = (np.arange(MARKERS_PER_CURVE) + offset) / MARKERS_PER_CURVE
    wanted = places[0] + shares * (places[-1] - places[0])
    return [int(abs(places - place).argmin()) for place in wanted]


def as_bytes(figure: Figure, file_format: str) -> bytes:
    """Return the figure as "png" or "pdf". Publishers refuse the PDF's default Type 3 fonts."""
    buffer = BytesIO()
    with rc_context({"pdf.fonttype": 42}):
        figure.savefig(buffer, format=file_format, dpi=PNG_DPI)
    return buffer.getvalue()
