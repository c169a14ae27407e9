"""Draw the manual's pictures from the result folder of a default bench run, or rule.png."""

import argparse
from collections.abc import Mapping, Sequence
from pathlib import Path

from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.lines import Line2D
from matplotlib.ticker import EngFormatter

import mpiddl
from bench.curves.comparison import X_AXES, MeanCurve, mean_curves
from bench.harness.families import FAMILIES, method_and_variant
from bench.rates import bounds_picture, rates_picture
from bench.report.slides import light_colour
from bench.run.report import read
from mpiddl.arrays import Array
from mpiddl.rules.survey import local_sgd
from mpiddl_extras.rules.api import analyse_rule

PROBLEM = "breast_cancer"
IMAGES = Path(__file__).parents[1] / "images"
FRONT_PAGE = {
    "bsp": "Synchronous SGD",
    "ps-2-top-k": "Top-k",
    "gossip-ring": "Gossip on a ring",
    "local-16": "Local SGD, period 16",
}
RULE_STEPS = 384  # enough to reach the noise floor
COLOURS = ("#1b1f24", "#0a6ebd", "#c06a00", "#00875f", "#a3478f", "#c8321e", "#0f9fb3", "#7a5c1e")
MARKERS = "os^Dv<>p"
MARKER_SPACING = 0.22  # a fraction of the panel's diagonal
BAND_WIDTH = 5
BAND_OPACITY = 0.22
FEW_POINTS = 9  # a straight line through one of so few rounds would look like a slow descent
UNITS = {"plain": "", "bytes": "B", "seconds": "s"}


def has_long_rounds(steps: Sequence[float] | Array) -> bool:
    """Return whether a curve's points are too far apart to be joined by lines."""
    return len(steps) <= FEW_POINTS


def draw_points(
    axes: Axes,
    x: Sequence[float] | Array,
    measured: Sequence[float] | Array,
    predicted: Sequence[float] | Array | None,
    colour: str,
    marker: str,
) -> Line2D:
    """Draw each measured point on a pale predicted one, and return the former for a legend."""
    if predicted is not None:
        axes.plot(x, predicted, "o", color=colour, ms=2 * BAND_WIDTH, mew=0, alpha=BAND_OPACITY)
    (points,) = axes.plot(x, measured, marker, color=colour, ms=5, mfc="none", zorder=3)
    return points


def draw_curves(axes: Axes, curves: Sequence[MeanCurve], column: str) -> list[Line2D]:
    """Draw each curve on its prediction, and return the lines for a legend.

    Every curve has its own hollow marker, at its own points, so that curves that coincide all show.
    """
    lines = []
    for index, (curve, colour, marker) in enumerate(zip(curves, COLOURS, MARKERS, strict=False)):
        x = curve.x[column]
        if has_long_rounds(curve.x["step"]):
            lines.append(draw_points(axes, x, curve.y, curve.predicted, colour, marker))
            lines[-1].set_label(method_and_variant(curve.row))
            continue

        if curve.predicted is not None:
            axes.plot(x, curve.predicted, color=colour, linewidth=BAND_WIDTH, alpha=BAND_OPACITY)
        lines += axes.plot(
            x,
            curve.y,
            color=colour,
            linewidth=1.2,
            marker=marker,
            markersize=5,
            fillstyle="none",
            markevery=(MARKER_SPACING * index / len(curves), MARKER_SPACING),
            label=method_and_variant(curve.row),
            zorder=3,
        )
    lines.append(Line2D([], [], color=COLOURS[0], linewidth=1.2, label="thin: measured"))
    band = Line2D([], [], color=COLOURS[0], linewidth=BAND_WIDTH, alpha=BAND_OPACITY)
    band.set_label("pale: predicted")
    return [*lines, band]


def style_axes(axes: Axes) -> None:
    """Give `axes` the frame and grid of all pictures."""
    axes.minorticks_off()
    axes.spines[["top", "right"]].set_visible(False)
    axes.grid(color="0.92")


def format_axes(axes: Axes, column: str, label: str, unit: str) -> None:
    """Set the scales, ticks and labels of a plot of the gap against `column`."""
    axes.set(xlabel=label, ylabel="loss above the optimum", yscale="log")
    if column != "step":
        axes.set_xscale("log", nonpositive="mask")
    axes.xaxis.set_major_formatter(EngFormatter(UNITS[unit]))
    axes.yaxis.set_major_formatter("{x:g}")
    style_axes(axes)
    axes.label_outer()


def draw(groups: Mapping[str, Sequence[MeanCurve]]) -> Figure:
    """Return the report's comparison: for each group, the gap against steps, bytes and time."""
    figure = Figure(figsize=(12, 0.6 + 2.3 * len(groups)), layout="constrained")
    rows = figure.subplots(len(groups), len(X_AXES), sharex="col", sharey=True, squeeze=False)
    for panels, (title, curves) in zip(rows, groups.items(), strict=True):
        for axes, (column, label, unit) in zip(panels, X_AXES, strict=True):
            lines = draw_curves(axes, curves, column)
            format_axes(axes, column, label, unit)
        panels[0].set_title(title, loc="left", fontsize=10, fontweight="bold")
        panels[-1].legend(
            handles=lines, loc="center left", bbox_to_anchor=(1, 0.5), frameon=False, fontsize=8
        )
    return figure


def drawn_rows(figure: Figure, curves: Sequence[MeanCurve]) -> str:
    """Return the short names of the curves in `figure`. A test reads them from its file."""
    labels = [label for axes in figure.axes for label in axes.get_legend_handles_labels()[1]]
    return " ".join(curve.row.name for curve in curves if method_and_variant(curve.row) in labels)


def draw_prediction(curves: Mapping[str, MeanCurve]) -> Figure:
    """Return the rows of `FRONT_PAGE` against steps, under plain names."""
    figure = Figure(figsize=(7.5, 2.7), layout="constrained")
    axes = figure.subplots()
    lines = draw_curves(axes, [curves[name] for name in FRONT_PAGE], "step")
    for line, label in zip(lines, FRONT_PAGE.values(), strict=False):
        line.set_label(label)
    format_axes(axes, *X_AXES[0])
    figure.legend(handles=lines, loc="outside right center", frameon=False)
    return figure


def draw_rule() -> Figure:
    """Return the predicted and the measured curve of the rule for local SGD."""
    result = analyse_rule(local_sgd, steps=RULE_STEPS)
    print(f"{result}\ncurve error: {result.curve_error:.1%}")
    curve = result.curve
    figure = Figure(figsize=(8.5, 2.3), layout="constrained")
    axes = figure.subplots()
    steps = curve["step"]
    axes.plot(steps, curve["predicted_gap"], COLOURS[1], label="predicted from the rule's code")
    axes.plot(
        steps,
        curve["measured_gap"],
        "o",
        color=COLOURS[0],
        ms=4,
        mfc="none",
        label="measured: the mean of many runs",
    )
    axes.axhline(
        result.noise_floor,
        color=COLOURS[2],
        linestyle="--",
        linewidth=1,
        label="predicted noise floor",
    )
    format_axes(axes, *X_AXES[0])
    axes.legend(frameon=False)
    return figure


def main() -> None:
    """Write rule.png or, given a folder, the pictures of the default run."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "folder",
        type=Path,
        nargs="?",
        metavar="RESULT_FOLDER",
        help="default: draw rule.png instead",
    )
    parser.add_argument("--out", type=Path, default=IMAGES, help="default: docs/images")
    options = parser.parse_args()
    options.out.mkdir(parents=True, exist_ok=True)
    if options.folder is None:
        draw_rule().savefig(options.out / "rule.png", dpi=120)
        return
    remedy = "pass the result folder of mpirun -np 32 python -m mpiddl.bench"
    try:
        results = read(options.folder)
        curves = {curve.row.name: curve for curve in mean_curves(results, PROBLEM)}
    except mpiddl.ConfigurationError as error:
        parser.error(f"{error}; {remedy}")
    if missing := FRONT_PAGE.keys() - curves.keys():
        parser.error(f"no {PROBLEM} rows for {', '.join(sorted(missing))}: {remedy}")
    draw_prediction(curves).savefig(options.out / "prediction.png", dpi=110)
    if exponents := results.records["rates"]:
        picture = rates_picture.draw(exponents, light_colour)
        picture.savefig(options.out / "rates.png", dpi=110)
    if bounds_picture.pictured_curves(exponents):
        picture = bounds_picture.draw(exponents, light_colour)
        picture.savefig(options.out / "errors-under-bounds.png", dpi=110)
    bsp = curves.pop("bsp")
    groups = {
        family: [bsp, *(curve for curve in curves.values() if curve.family == family)]
        for family in FAMILIES
    }
    figure = draw(groups)
    rows = drawn_rows(figure, [bsp, *curves.values()])
    figure.savefig(options.out / "curves.png", dpi=100, metadata={"Rows": rows})


if __name__ == "__main__":
    main()
