"""The report's timelines: each worker's computation above its messages, coloured by layer.

The SVG bars stretch with the page. Labels are HTML, so that they keep their size.
"""

from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise

from bench.harness.timelines.bars import Bar, Timeline
from bench.output.numbers import percent, seconds
from bench.report.markup import Markup, element, intro, join

AXIS_WIDTH = 1000.0  # SVG units
ROW_HEIGHT = 14  # pixels
WORKER_GAP = 6  # pixels
LABEL_STYLE = f"line-height:{ROW_HEIGHT}px;row-gap:{WORKER_GAP}px"
BACKENDS = {"simulator": "Simulated", "mpi": "Measured under MPI"}
TICKS = 8  # at most
BAR_GAP = 1.5  # gap between adjacent bars, in SVG units
INTRO = (
    "Two steps of two workers under every schedule, with the fastest first. The synthetic "
    "model has {layers} layers of equal compute time, with most of the parameters near the "
    "output. A message has the colours of the layers that it carries."
)
MPI_NOTE = (
    "Under MPI both workers share this machine and sleep in place of computing, which leaves the "
    "cores free for communication. The size of the model and the cost of a message differ from "
    "the simulation, so neither the times nor their order can be compared with it."
)


def section(timelines: Sequence[Timeline]) -> Iterator[tuple[str, str, Markup]]:
    """Yield the section's id, title and content, if there are timelines."""
    if not timelines:
        return

    by_speed = sorted(timelines, key=lambda run: run.step_seconds)
    simulated = [run for run in by_speed if run.backend == "simulator"]
    measured = [run for run in by_speed if run.backend == "mpi"]

    parts = [intro(INTRO.format(layers=len(timelines[0].sizes)))]
    if simulated:
        parts.append(side_by_side({BACKENDS["simulator"]: simulated}))
    if measured:
        summary = element("summary", "A different model, under MPI on this machine")
        drawn = side_by_side({BACKENDS["mpi"]: measured})
        parts.append(element("details", summary, intro(MPI_NOTE), drawn))
    yield "schedules", "Schedules", join(parts)


def side_by_side(groups: Mapping[str, Sequence[Timeline]]) -> Markup:
    """Return the legend, and a column of timelines under each title of `groups`."""
    columns = [
        element("div", element("h4", title), *_figures(group)) for title, group in groups.items()
    ]
    layers = min(len(group[0].sizes) for group in groups.values())
    return join([_legend(layers), element("div", *columns, class_="timelines")])


def _legend(layers: int) -> Markup:
    steps = ",".join(_colour(layer, layers) for layer in range(layers))
    band = f"background:linear-gradient(90deg,{steps})"
    entries = (
        (element("i", style=band), "backward pass, and messages: first layer to last"),
        (element("i", style=band, class_="forward"), "forward pass"),
        (element("i", class_="idle"), "idle worker"),
    )
    items = (element("li", sample, element("span", summary)) for sample, summary in entries)
    return element("ul", *items, class_="legend bands")


def _figures(timelines: Sequence[Timeline]) -> Iterator[Markup]:
    """Yield the timelines on a shared time axis."""
    longest = max(_end(timeline) for timeline in timelines)
    tick = _round_tick_spacing(longest)

    for timeline in timelines:
        step = seconds(timeline.step_seconds)
        waiting = percent(timeline.wait_fraction)
        summary = f"{step} per step, {waiting} of the time waiting"
        caption = element("figcaption", element("b", timeline.schedule), f" {summary}")
        rows = (
            element("span", f"{worker} computes", element("br"), "sends")
            for worker in range(1, len(timeline.workers) + 1)
        )
        names = element("div", *rows, class_="rows", style=LABEL_STYLE, aria_hidden="true")
        drawing = _drawing(timeline, longest, tick, summary)
        yield element("figure", caption, names, drawing, title=timeline.schedule_text)

    marks = (
        element("span", seconds(mark * tick), style=f"left:{100 * mark * tick / longest:.1f}%")
        for mark in range(int(0.95 * longest / tick) + 1)  # the last label must fit
    )
    yield element("div", *marks, class_="axis", aria_hidden="true")


def _end(timeline: Timeline) -> float:
    return max(bar.end for bars in timeline.workers for bar in bars)


def _round_tick_spacing(longest: float) -> float:
    """Return 1, 2 or 5 times a power of ten, so that `TICKS` such steps cover `longest`."""
    unit = 10.0 ** int(f"{longest / TICKS:e}".partition("e")[2])
    return next(unit * factor for factor in (1, 2, 5, 10) if unit * factor * TICKS >= longest)


def _drawing(timeline: Timeline, longest: float, tick: float, summary: str) -> Markup:
    scale = AXIS_WIDTH / longest
    height = len(timeline.workers) * (2 * ROW_HEIGHT + WORKER_GAP) - WORKER_GAP

    # Boxes of the same layer and CSS class share one SVG path, which keeps the page small.
    paths: dict[tuple[int, str], str] = {}
    idle = ""
    for worker, bars in enumerate(timeline.workers):
        top = worker * (2 * ROW_HEIGHT + WORKER_GAP)
        for bar in bars:
            row = top + ROW_HEIGHT * (bar.what == "message")
            css_class = "forward" if bar.what == "forward" else ""
            for layer, begin, end in _segments(bar, timeline.sizes, BAR_GAP / scale):
                box = _box(begin * scale, end * scale, row, ROW_HEIGHT - 1)
                paths[layer, css_class] = paths.get((layer, css_class), "") + box
        for begin, end in _idle_intervals(bars, _end(timeline)):
            idle += _box(begin * scale, end * scale, top + ROW_HEIGHT / 2 - 1.5, 2)

    layers = []
    for (layer, css_class), path in sorted(paths.items()):
        fill = f"fill:{_colour(layer, len(timeline.sizes))}"
        layers.append(element("path", d=path, class_=css_class or None, style=fill))

    grid_lines = "".join(f"M{mark * tick * scale:.1f} 0v{height}" for mark in range(TICKS + 1))
    return element(
        "svg",
        element("title", f"{timeline.schedule}: {summary}"),
        element("path", d=grid_lines, class_="grid"),
        element("path", d=idle, class_="idle"),
        *layers,
        viewBox=f"0 0 {AXIS_WIDTH:.0f} {height}",
        preserveAspectRatio="none",
        style=f"height:{height}px",
        role="img",
    )


def _box(begin: float, end: float, top: float, height: float) -> str:
    return f"M{begin:.1f} {top:g}h{end - begin:.1f}v{height:g}H{begin:.1f}z"


def _segments(bar: Bar, sizes: Sequence[int], gap: float) -> Iterator[tuple[int, float, float]]:
    """Split `bar` in proportion to layer sizes; yield (layer, begin, end), last layer first."""
    layers = range(bar.last, bar.first - 1, -1)
    seconds = bar.end - bar.begin
    begin = bar.begin
    seconds = seconds - min(gap, seconds / 4)
    unit = seconds / sum(sizes[layer] for layer in layers)
    for layer in layers:
        end = begin + unit * sizes[layer]
        yield layer, begin, end
        begin = end


def _idle_intervals(bars: Sequence[Bar], end: float) -> Iterator[tuple[float, float]]:
    busy = sorted((bar.begin, bar.end) for bar in bars if bar.what != "message")
    for (_, previous_end), (next_begin, _) in pairwise([(0.0, 0.0), *busy, (end, end)]):
        if next_begin > previous_end:
            yield previous_end, next_begin


def _colour(layer: int, layers: int) -> str:
    return f"color-mix(in oklch,var(--orange) {100 * layer / max(layers - 1, 1):.0f}%,var(--blue))"
