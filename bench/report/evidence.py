"""The report's plots of scaling laws and claims against theory, and its staleness histograms."""

from collections import Counter
from collections.abc import Sequence

import numpy as np

from bench.output.numbers import DIVERGED_ABOVE, format_plain, typeset
from bench.output.schema import LineData, Plot, ReplayRecord, VerdictRecord
from bench.report.markup import Markup, Piece, element, figure, join
from bench.report.pictures import DASHES, Axes, PlotLine, histogram, legend, line_style, panel
from bench.report.tables import badge

LINE_STYLES = {
    "measured": ("blue", ""),
    "reference": ("orange", "5 2"),
    "theory": ("ink", "3 3"),
    "bound": ("red", "1 3"),
}
MEASURED_COLOURS = ("blue", "green", "purple", "orange")
MAX_NUMBERED = 8  # with more lines than this, only measurements are numbered
# (column of the event log, label, colour)
HISTOGRAMS = (
    ("staleness", "staleness: rounds missing in a pull", "orange"),
    ("delay", "delay: pushes between pull and push", "purple"),
)


def claims(records: Sequence[VerdictRecord]) -> Markup:
    """Return one plot per series of each verdict."""
    figures = [
        verdict_figure(plot, verdict.outcome, typeset(verdict.claim))
        for verdict in records
        for plot in verdict.series
    ]
    return element("div", *figures, class_="pictures")


def verdict_figure(
    series: Plot, outcome: str, subtitle: str, *notes: Piece, with_plot: bool = True
) -> Markup:
    """Return a plot against theory, below its title and verdict."""
    lines = _plot_lines(series.lines)
    axes = Axes(typeset(series.x_label), typeset(series.y_label), series.log_x, series.log_y)
    alt = f"{series.title}: {', '.join(line.label for line in lines)}; {outcome}"
    title = join([typeset(series.title), " ", badge(outcome), element("small", subtitle)])
    if not with_plot:
        return figure(title, None, *notes)
    return figure(title, panel(lines, axes, alt), legend(lines), *notes)


def _plot_lines(lines: Sequence[LineData]) -> list[PlotLine]:
    """Give each line a style by its kind, and a number for the legend."""
    lines_of_kind: Counter[str] = Counter()
    plot_lines = list[PlotLine]()
    is_crowded = len(lines) > MAX_NUMBERED
    for line in lines:
        index = lines_of_kind[line.kind]
        is_measured = line.kind == "measured"
        lines_of_kind[line.kind] += 1
        number = index + 1 if is_crowded else sum(lines_of_kind.values())
        colour, dash = _style(line.kind, index if is_measured or not is_crowded else 0)

        x, y, low, high = (
            None if column is None else np.array(column, dtype=np.float64)
            for column in (line.x, line.y, line.low, line.high)
        )
        kind_is_clear = is_measured or line.kind in line.label
        caption = line.label if kind_is_clear else f"{line.label} ({line.kind})"
        shown = number if is_measured or not is_crowded else None
        plot_lines.append(PlotLine(typeset(caption), x, y, colour, low, high, dash, shown))
    return plot_lines


def _style(kind: str, index: int) -> tuple[str, str]:
    """Return colour and dashes: measurements differ in colour, and the other kinds in dashes."""
    if kind == "measured":
        return line_style(MEASURED_COLOURS, index)
    colour, first = ("red", 0) if kind == "bound" else ("ink", 1)
    return colour, DASHES[1 + (index + first) % (len(DASHES) - 1)]


def staleness(replays: Sequence[ReplayRecord]) -> Markup:
    """Return two histograms per asynchronous run."""
    return element("div", *map(_histograms, replays), class_="pairs")


def _histograms(replay: ReplayRecord) -> Markup:
    plots = []
    caption = []
    for column, label, colour in HISTOGRAMS:
        values = replay.column(column)
        if not values.size:
            continue
        mean = float(values.mean())
        largest = float(values.max())
        caption.append(f"{column}: mean {format_plain(mean, 3)}, max {format_plain(largest)}")
        alt = f"{replay.variant} on {replay.problem}, {caption[-1]}"
        axes = Axes(label, "frequency, %", integer_ticks=True)
        plots.append(histogram(values, axes, alt, colour))
    pair = element("div", *plots, class_="pair")
    return figure(replay.variant, pair, "; ".join(caption) or "no reads were recorded")


def curve_plot(name: str, series: Plot) -> Markup:
    """Return the plot of a run beside its reference and prediction, with a legend."""
    lines = []
    for line in series.lines:
        y = np.array(line.y, dtype=float)
        y[np.abs(y) > DIVERGED_ABOVE] = np.nan
        low, high = (band and np.array(band, dtype=float) for band in (line.low, line.high))
        colour, dash = LINE_STYLES.get(line.kind, LINE_STYLES["measured"])
        x = np.array(line.x, dtype=float)
        lines.append(PlotLine(line.label, x, y, colour, low, high, dash))

    log_y = series.log_y and any((line.y > 0).any() for line in lines)
    axes = Axes(series.x_label, series.y_label, series.log_x, log_y)
    return element("div", panel(lines, axes, f"{name}: {series.title}"), legend(lines))
