"""The picture of the loss curves that a run saves beside its report."""

from collections.abc import Iterator, Sequence
from itertools import count
from math import ceil

lazy from matplotlib.axes import Axes
lazy from matplotlib.figure import Figure
lazy from matplotlib.ticker import LogLocator

from bench.curves.comparison import PALETTE, MeanCurve, gap_name, mean_curves
from bench.harness.families import FAMILIES, method_and_variant
from bench.output.files import CURVES_PICTURE
from bench.report.pictures import line_style, positive_values
from bench.report.results import ResultFolder
from bench.report.slides import light_colour
from mpiddl.system.inputs.errors import escaped

PANEL_SIZE = 6.4, 3.5  # inches
TITLE_HEIGHT = 0.9  # inches, as is the next
LABEL_HEIGHT = 0.55
LEGEND_ENTRIES = 1 + len(PALETTE)  # a panel with more is taller
type Group = tuple[str, Sequence[MeanCurve]]  # the title and the curves of a panel


def slides(results: ResultFolder) -> Iterator[tuple[str, Figure]]:
    """Yield the picture of the first problem, if it has curves to draw."""
    for problem in results.problems[:1]:
        curves = [one for one in mean_curves(results, problem) if positive_values([one.y]).size]
        if curves:
            groups = [("", curves)] if results.machine.run.has_given_variants else _families(curves)
            yield CURVES_PICTURE, _draw_curves(groups, problem, gap_name(results, problem))


def _families(curves: Sequence[MeanCurve]) -> list[Group]:
    """Return a panel's title and curves for each family, with BSP in all of them."""
    bsp = [curve for curve in curves if curve.row.name == "bsp"]
    groups: list[Group] = []
    for family in FAMILIES:
        members = [one for one in curves if one.family == family and one.row.name != "bsp"]
        for first in range(0, len(members), len(PALETTE)):
            groups.append((family, bsp + members[first : first + len(PALETTE)]))
    return groups or [(FAMILIES[0], bsp)]


def _draw_curves(groups: Sequence[Group], problem: str, error_name: str) -> Figure:
    """Return the loss against the steps, with a panel for each group."""
    columns = min(len(groups), 2)
    rows = ceil(len(groups) / columns)
    width, height = PANEL_SIZE
    height *= max(1, max(len(curves) for _, curves in groups) / LEGEND_ENTRIES)
    figure = Figure(figsize=(columns * width, rows * height + TITLE_HEIGHT))
    figure.subplots_adjust(
        left=0.14 / columns,
        right=0.98,
        bottom=LABEL_HEIGHT / figure.get_figheight(),
        top=1 - TITLE_HEIGHT / figure.get_figheight(),
        hspace=0.35,
    )

    for number, (title, curves) in enumerate(groups, 1):
        axes = figure.add_subplot(rows, columns, number, xlabel="steps", ylabel=error_name)
        axes.set_title(title, loc="left", weight="bold", fontsize=11)
        _draw_panel(axes, curves)

    has_predictions = any(curve.predicted is not None for _, curves in groups for curve in curves)
    key = ": measured (thin) and predicted (pale)" if has_predictions else ""
    figure.suptitle(escaped(problem) + key, weight="bold")
    return figure


def _draw_panel(axes: Axes, curves: Sequence[MeanCurve]) -> None:
    styles = (line_style(PALETTE, index) for index in count())
    has_predictions = any(curve.predicted is not None for curve in curves)
    for curve in curves:
        steps = curve.x["step"]
        name, dash = ("ink", "") if curve.row.name == "bsp" else next(styles)
        colour = light_colour(name)
        label = escaped(method_and_variant(curve.row))
        if curve.predicted is not None:
            axes.plot(steps, curve.predicted, color=colour, linewidth=5, alpha=0.22)
        elif has_predictions:
            label += " (not predicted)"
        (line,) = axes.plot(steps, curve.y, color=colour, linewidth=1.2, label=label, zorder=3)
        line.set_dashes([float(length) for length in dash.split()])

    axes.set_yscale("log", nonpositive="mask")
    low, high = axes.get_ylim()
    if high < 100 * low:  # the axis may hold fewer than two powers of ten
        axes.yaxis.set_major_locator(LogLocator(subs=(1, 2, 5)))
    axes.yaxis.set_major_formatter("{x:g}")
    axes.yaxis.set_minor_formatter("")
    axes.spines[["top", "right"]].set_visible(False)
    axes.legend(loc="best", edgecolor="none", fontsize=8)
