"""Line plots and histograms as SVG, inline in the report or as a file (`standalone_svg`).

Matplotlib is imported on first use. Highlighted lines end in a number that refers to an HTML
legend, where long labels can wrap. Embedded plots get unique ids and rounded coordinates. Colours
are CSS variables that follow the light or dark theme, and text uses the font of the page.
"""

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from html import escape
from io import StringIO
from itertools import count
from typing import Any, NamedTuple

import numpy as np
lazy from matplotlib import style
lazy from matplotlib.figure import Figure
lazy from matplotlib.ticker import FuncFormatter, LogLocator, MaxNLocator, NullLocator

from bench.output.numbers import FORMATS
from bench.report.markup import STYLE, Markup, element, join
from mpiddl.arrays import Array
from mpiddl.system.inputs.errors import escaped

COLOURS = (
    "ink",
    "muted",
    "rule",
    "paper",
    "blue",
    "green",
    "orange",
    "purple",
    "red",
    "teal",
    "brown",
)
MODE_COLOURS = {"bsp": "blue", "local": "green", "ssp": "orange", "asp": "purple"}
MIN_PLOTS_TO_SHARE = 24  # fewer take less time than importing Matplotlib elsewhere

type Drawing = Callable[[], Markup]  # picklable
type Renderer = Callable[[Sequence[Drawing]], Iterable[Markup]]  # calls each, in order

_figure_ids = count(1)
_postponed: ContextVar[list[Drawing] | None] = ContextVar("postponed", default=None)


def with_renderer(build_page: Callable[[], str], renderer: Renderer | None) -> str:
    """Return a page whose plots `renderer` draws, all at once after the page is laid out."""
    drawings: list[Drawing] = []
    token = _postponed.set(drawings)
    try:
        page = build_page()
    finally:
        _postponed.reset(token)

    if renderer is None or len(drawings) < MIN_PLOTS_TO_SHARE:
        plots = [draw() for draw in drawings]
    else:
        plots = [*renderer(drawings)]
    return re.sub(r"<!--plot (\d+)-->", lambda match: plots[int(match[1])], page)


def _draw_or_postpone(drawing: Drawing) -> Markup:
    drawings = _postponed.get()
    if drawings is None:
        return drawing()
    drawings.append(drawing)
    return Markup(f"<!--plot {len(drawings) - 1}-->")


def placeholder(colour: str) -> str:
    """Return a placeholder for one of `COLOURS`, which `embed` replaces with its CSS variable."""
    return f"#0c0c{COLOURS.index(colour):02d}"


def embed(figure: Any, alt: str, figure_id: int | None = None) -> Markup:
    """Return `figure` as an inline SVG element whose ids are unique, or contain `figure_id`."""
    buffer = StringIO()
    figure.savefig(buffer, format="svg", metadata={"Date": None})
    text = buffer.getvalue()
    text = text[text.index("<svg") :]
    text = re.sub(r"<metadata>.*?</metadata>|<!--.*?-->", "", text, flags=re.DOTALL)

    # All plots share one page: prefix the ids that are referred to, and drop the others.
    prefix = f"f{figure_id or next(_figure_ids)}-"
    used = set(re.findall(r"#([\w-]+)[\")]", text))
    text = re.sub(
        r' id="([^"]*)"',
        lambda match: f' id="{prefix}{match[1]}"' if match[1] in used else "",
        text,
    )
    text = re.sub(r'(xlink:href="|url\()#', rf"\1#{prefix}", text).replace("xlink:href", "href")

    # Shorten coordinates, which are inside tags; tick labels keep their digits.
    text = re.sub(r"<[^>]*>", lambda tag: re.sub(r"(\.\d\d)\d+", r"\1", tag[0]), text)

    # Take colours and font from the page, and drop rotations by zero.
    text = re.sub(r"#0c0c(\d\d)", lambda match: f"var(--{COLOURS[int(match[1])]})", text)
    text = re.sub(r"font-family: [^;\"]*", "font-family: var(--font)", text)
    text = re.sub(r' transform="rotate\(-0 [^"]*"', "", text)

    # Replace the opening tag by one that has a label and no fixed size.
    box = re.search(r'viewBox="([^"]*)"', text)
    inner = text[text.index(">") + 1 :].replace("</svg>", "").strip()
    inner = re.sub(r"\n\s*", "\n", inner)
    start = Markup(f'<svg role="img" viewBox="{box[1] if box else ""}"')
    label = element("title", alt)
    return join([start, Markup(f' aria-label="{escape(alt)}">'), label, Markup(f"{inner}</svg>")])


def swatch(colour: str, dash: str) -> Markup:
    """Return a short sample of a line."""
    line = element(
        "line", x1=1, y1=5, x2=27, y2=5, stroke=f"var(--{colour})", stroke_width=2.5,
        stroke_dasharray=" ".join(str(2 * float(part)) for part in dash.split()) or None,
    )  # fmt: skip
    return element("svg", line, viewBox="0 0 28 10", class_="swatch", aria_hidden="true")


def legend(lines: Sequence[PlotLine], *more: str) -> Markup:
    """Return a legend with each line's number, swatch and label, followed by `more`.

    Unnumbered lines of the same style share one entry, and are omitted if they have no label.
    """
    by_style: dict[tuple[str, str], list[str]] = {}
    entries = []
    for line in lines:
        if line.number is not None:
            disc = element("b", str(line.number), style=f"background:var(--{line.colour})")
            sample = swatch(line.colour, line.dash)
            entries.append(element("li", disc, sample, element("span", line.label)))
        elif line.label:
            by_style.setdefault((line.colour, line.dash), []).append(line.label)
    entries += [
        element("li", swatch(*style), element("span", ", ".join(dict.fromkeys(labels))))
        for style, labels in by_style.items()
    ]
    return element("ul", *entries, *(element("li", text) for text in more), class_="legend")


MIN_SPACING = 9.5  # minimum distance between the centres of two line numbers, in points
NUMBER_OFFSET = 10.5  # from the end of a line to the centre of its number, in points
NUMBER_RADIUS = 4.5  # in points


class _NumberPosition(NamedTuple):
    """Where a line's number would stand if there were no others, in pixels."""

    x: float
    y: float
    line: PlotLine


def number_lines(ax: Any, lines: Sequence[PlotLine]) -> None:
    """Draw each line's number near its end, avoiding overlaps; a thin leader joins the two."""
    (left, bottom), (right, top) = ax.transAxes.transform([(0, 0), (1, 1)])
    unit = ax.figure.dpi / 72  # pixels per point

    ends: list[_NumberPosition] = []
    for line in lines:
        pixels = ax.transData.transform(np.c_[line.x, line.y])
        shown = pixels[np.isfinite(pixels).all(axis=1)]
        if len(shown):
            x, y = np.clip(shown[-1], (left, bottom), (right, top))
            ends.append(_NumberPosition(x + NUMBER_OFFSET * unit, y, line))

    # Numbers that are close in x form a column, within which they are moved apart in y.
    columns: list[list[_NumberPosition]] = []
    for end in sorted(ends, key=lambda end: end.x):
        if not columns or end.x - columns[-1][-1].x >= MIN_SPACING * unit:
            columns.append([])
        columns[-1].append(end)

    for column in columns:
        column.sort(key=lambda end: end.y)
        heights = spread_out(np.array([end.y for end in column]), MIN_SPACING * unit, bottom, top)
        for (x, end_y, line), y in zip(column, heights, strict=True):
            leader = [(x - NUMBER_OFFSET * unit, end_y), (x - NUMBER_RADIUS * unit, y), (x, y)]
            _draw_number(ax, ax.transAxes.inverted().transform(leader), line)


def spread_out(wanted: Array, least: float, low: float, high: float) -> Array:
    """Return the positions (m,) in [low, high] that are closest to the ascending `wanted`.

    They are at least `least` apart, or evenly spaced if the range is too small. This is an isotonic
    regression, solved by its min-max formula.
    """
    size = len(wanted)
    steps = min(least, (high - low) / max(size - 1, 1)) * np.arange(size)

    # Without the required distances, the positions only have to ascend. The closest such sequence
    # has at i the max over a <= i of the min over b > i of mean(shifted[a:b]).
    shifted = wanted - steps
    fitted = []
    for i in range(size):
        least_means = []
        for a in range(i + 1):
            least_means.append(min(shifted[a:b].mean() for b in range(i + 1, size + 1)))
        fitted.append(max(least_means))
    return np.clip(fitted, low, high - steps[-1:]) + steps


def _draw_number(ax: Any, leader: Array, line: PlotLine) -> None:
    """Draw a leader through the points (m, 2), and the number of `line` at the last of them."""
    position = leader[-1]
    text = str(line.number)
    common: dict[str, Any] = {"transform": ax.transAxes, "clip_on": False, "zorder": 5}
    colour = placeholder(line.colour)
    paper = placeholder("paper")
    ax.plot(*leader.T, color=colour, linewidth=0.4, **common)
    ax.plot(
        *position, "o", color=colour, markersize=2 * NUMBER_RADIUS, mew=0.5, mec=paper, **common
    )
    ax.text(
        *position, text, color=paper, fontsize=7.5 - len(text), fontweight="bold",
        ha="center", va="center_baseline", **common,
    )  # fmt: skip


DASHES = ("", "5 2", "1.5 1.5", "6 1.5 1.5 1.5", "8 2 2 2", "2.5 1")
RC_PARAMS: dict[Any, Any] = {
    "svg.fonttype": "none",
    "svg.hashsalt": "mpiddl",
    "font.size": 8.0,
    "path.simplify_threshold": 0.2,
}
PLOT_WIDTH = 3.55  # inches
PLOT_HEIGHT = 2.45  # inches
TICKS = 5
MIN_LOG_RATIO = 4.0  # a log axis that spans a smaller ratio gets linear ticks
LOG_TICKS = ((30.0, (1.0, 2.0, 5.0)), (300.0, (1.0, 3.0)))  # (largest ratio, ticks per decade)


@dataclass(frozen=True)
class PlotLine:
    """A styled line of arrays (m,) in one of `COLOURS`; a wide one is pale, to lie underneath."""

    label: str
    x: Any
    y: Any
    colour: str
    low: Any = None
    high: Any = None
    dash: str = ""
    number: int | None = None
    thin: bool = False
    wide: bool = False


@dataclass(frozen=True)
class Axes:
    """Axis settings; `x_unit` is a key of `numbers.FORMATS`."""

    x_label: str
    y_label: str
    log_x: bool = False
    log_y: bool = False
    x_unit: str = "plain"
    x_range: tuple[float, float] | None = None
    y_range: tuple[float, float] | None = None
    integer_ticks: bool = False


def line_style(colours: Sequence[str], index: int) -> tuple[str, str]:
    """Return the colour and dashes of line `index`; the dashes change when `colours` run out."""
    return colours[index % len(colours)], DASHES[index // len(colours) % len(DASHES)]


def can_draw() -> bool:
    """Whether matplotlib is installed."""
    try:
        import matplotlib.figure  # noqa: F401
    except ImportError:
        return False
    return True


def plot_style(settings: Mapping[str, Any] = RC_PARAMS) -> AbstractContextManager[None]:
    """Return the context in which commands draw and save, with `settings` and no matplotlibrc."""
    return style.context(["default", dict(settings)])


def _figure(axes: Axes, width: float = PLOT_WIDTH, height: float = PLOT_HEIGHT) -> tuple[Any, Any]:
    figure = Figure(figsize=(width, height))
    ax = figure.add_axes((0.135, 0.17, 0.805, 0.72))
    ax.patch.set_visible(False)
    figure.patch.set_visible(False)

    for side, spine in ax.spines.items():
        spine.set_visible(side in ("left", "bottom"))
        spine.set_edgecolor(placeholder("muted"))
        spine.set_linewidth(0.6)
    ax.tick_params(colors=placeholder("muted"), width=0.6, length=2.5)
    ax.grid(color=placeholder("rule"), linewidth=0.5)

    ax.set_xlabel(axes.x_label, color=placeholder("ink"), labelpad=2)
    figure.text(0.01, 0.985, axes.y_label, color=placeholder("ink"), va="top")  # avoids clipping
    if axes.log_x:
        ax.set_xscale("log", nonpositive="mask")
    if axes.log_y:
        ax.set_yscale("log", nonpositive="mask")
    return figure, ax


def set_ticks(axis: Any, log: bool, unit: str, integer: bool) -> None:
    """Choose ticks for the current range of `axis`."""
    low, high = axis.get_view_interval()
    if log and high > MIN_LOG_RATIO * low:
        between = (subs for span, subs in LOG_TICKS if high < span * low)
        subs = next(between, (1.0,))
        axis.set_major_locator(LogLocator(subs=subs, numticks=TICKS))
    else:
        axis.set_major_locator(MaxNLocator(TICKS, steps=(1, 2, 5, 10), integer=integer))
    axis.set_minor_locator(NullLocator())
    axis.set_major_formatter(FuncFormatter(lambda value, _: FORMATS[unit](value)))


def _format_axes(ax: Any, axes: Axes) -> None:
    """Set the ticks and widen the left margin to fit their labels."""
    set_ticks(ax.xaxis, axes.log_x, axes.x_unit, axes.integer_ticks)
    set_ticks(ax.yaxis, axes.log_y, "plain", axes.integer_ticks)
    box = ax.get_position()
    width = ax.figure.bbox.width
    labels = ax.yaxis.get_tightbbox()  # None without ticks, as for a constant on a log scale
    left = box.x0 + (max(0.0, 1 - labels.x0) / width if labels else 0)
    ax.set_position((left, box.y0, box.x1 - left, box.height))


def panel(lines: Sequence[PlotLine], axes: Axes, alt: str) -> Markup:
    """Return a line plot with the alternative text `alt`."""
    return _draw_or_postpone(partial(_panel, tuple(lines), axes, alt, next(_figure_ids)))


def _panel(lines: Sequence[PlotLine], axes: Axes, alt: str, figure_id: int) -> Markup:
    with plot_style():
        figure, ax = _figure(axes)
        if axes.x_range is not None:
            ax.set_xlim(*axes.x_range)
        if axes.y_range is not None:
            ax.set_ylim(*axes.y_range)

        floor = _confidence_band_floor(lines, axes)
        for order, line in enumerate(lines):
            _draw(ax, line, order, floor)

        ax.axis(ax.axis())  # freeze the axis limits
        _format_axes(ax, axes)
        if axes.log_x and len(counts := _integer_ticks(lines)):
            ax.set_xticks(counts)
        number_lines(ax, [line for line in lines if line.number is not None])
        return embed(figure, alt, figure_id)


def _integer_ticks(lines: Sequence[PlotLine]) -> Any:
    """Return the x values as ticks if they are a few well-separated integers, else no ticks."""
    x = np.unique(np.concatenate([np.asarray(line.x, dtype=np.float64) for line in lines]))
    x = x[x > 0]  # a log axis shows only positive values
    few = 0 < len(x) <= TICKS and (x == np.round(x)).all() and (x[1:] >= 1.5 * x[:-1]).all()
    return x if few else x[:0]


def _confidence_band_floor(lines: Sequence[PlotLine], axes: Axes) -> float:
    """Return the y at which bands are cut off, since a log axis cannot show one that reaches 0."""
    if axes.y_range is not None or not axes.log_y:
        return axes.y_range[0] if axes.y_range else -np.inf
    y = np.concatenate([np.asarray(line.y, dtype=np.float64) for line in lines])
    return float(y[y > 0].min()) if (y > 0).any() else 1.0


def _draw(ax: Any, line: PlotLine, order: int, floor: float) -> None:
    """Draw a line above those of lower `order`, and its confidence band down to `floor`."""
    colour = placeholder(line.colour)
    zorder = 2 + order / 100
    if line.low is not None and line.high is not None:
        low = np.maximum(line.low, floor)
        shown = np.greater(line.x, 0 if ax.get_xscale() == "log" else -np.inf)
        style: dict[str, Any] = {"color": colour, "alpha": 0.12, "linewidth": 0, "zorder": 1}
        ax.fill_between(line.x, low, line.high, where=shown, **style)

    dashes = [float(length) for length in line.dash.split()]
    markers = len(line.x) <= 12 and not (line.thin or line.wide or dashes)
    ax.plot(
        line.x,
        line.y,
        color=colour,
        linewidth=0.6 if line.thin else 4.5 if line.wide else 1.2,
        alpha=0.65 if line.thin else 0.22 if line.wide else 1,
        linestyle=(0, dashes) if dashes else "-",
        marker="o" if markers else None,
        markersize=2.6,
        zorder=zorder,
    )


def histogram(values: Any, axes: Axes, alt: str, colour: str) -> Markup:
    """Return a histogram of integers (m,) in percent, with a line at their mean."""
    return _draw_or_postpone(partial(_histogram, values, axes, alt, colour, next(_figure_ids)))


def _histogram(values: Any, axes: Axes, alt: str, colour: str, figure_id: int) -> Markup:
    width = max(1, int(np.ceil((values.max() + 1) / 40)))
    edges = np.arange(0, values.max() + 1 + width, width) - 0.5
    counts, _ = np.histogram(values, edges)
    with plot_style():
        figure, ax = _figure(axes, 2.7, 1.75)
        ax.set_position((0.12, 0.235, 0.84, 0.61))
        middles = edges[:-1] + width / 2
        ax.bar(middles, 100 * counts / len(values), width * 0.86, color=placeholder(colour))
        ax.axvline(values.mean(), color=placeholder("ink"), linewidth=1, dashes=(2, 2))
        ax.set_xlim(-0.6, max(float(values.max()), 4.0) + 0.6)
        ax.set_axisbelow(True)
        ax.grid(visible=False, axis="x")
        _format_axes(ax, axes)
        return embed(figure, alt, figure_id)


WIDTH = 360  # of a panel, in pixels
HEIGHT = 260  # of a panel, in pixels
LINE_HEIGHT = 18  # of text, in pixels


def standalone_svg(panels: Iterable[tuple[str, Markup, Sequence[PlotLine]]], below: str) -> str:
    """Return an SVG document of titled panels side by side, with legends and a caption `below`."""
    parts = []
    legend_rows = 0
    columns = 0
    for title, svg, lines in panels:
        left = 10 + columns * (WIDTH + 10)
        numbered = [line for line in lines if line.number]
        parts.append(_text(left, 20, title, "font-weight='bold'"))
        inner = str(svg).replace("<svg ", f"<svg x='{left}' y='28' width='{WIDTH}' ", 1)
        parts.append(inner.replace("width=", f"height='{HEIGHT}' width=", 1))

        for row, line in enumerate(numbered, 1):
            baseline = 28 + HEIGHT + row * LINE_HEIGHT
            label = f"{line.number}  {line.label}"
            parts.append(_text(left, baseline, label, f"style='fill:var(--{line.colour})'"))
        legend_rows = max(legend_rows, len(numbered))
        columns += 1

    width = columns * (WIDTH + 10) + 10
    height = 28 + HEIGHT + (legend_rows + 2) * LINE_HEIGHT
    themes = STYLE[: STYLE.index("* {")]  # the colours, light and dark
    caption = _text(10, height - 10, below, "font-size='10'")
    return (
        f"<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 {width} {height}' "
        f"width='{width}' height='{height}' font-size='12'>"
        f"<style>{themes} text {{ fill: var(--ink); font-family: var(--font) }}</style>"
        "<rect width='100%' height='100%' style='fill:var(--paper)'/>"
        f"{''.join(parts)}{caption}</svg>\n"
    )


def _text(x: int, y: int, text: str, attributes: str) -> str:
    return f"<text x='{x}' y='{y}' {attributes}>{escape(escaped(text))}</text>"


def positive_values(arrays: Sequence[Array]) -> Array:
    """Return the finite, positive entries of all `arrays`, which a log axis can show."""
    flat = np.concatenate(arrays)
    return flat[np.isfinite(flat) & (flat > 0)]
