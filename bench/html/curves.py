"""The comparison of a problem's variants: loss against steps, bytes and time.

There is one row of plots per family, each with BSP in it, and all share their axis ranges. A
measured line lies on a broad, pale line of its colour, which is its prediction.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import astuple, dataclass, replace
from math import inf, isfinite

import numpy as np

from bench.html.markup import Markup, element, figure, join
from bench.html.pictures import Axes, PlotLine, legend, panel
from bench.html.results import ResultFolder
from bench.output.numbers import scientific
from bench.output.schema import CurveRecord, RowRecord
from mpiddl.architecture import architectures
from mpiddl.architecture.neighbours import Neighbours
from mpiddl.architecture.pairwise import Pairwise
from mpiddl.arrays import Array
from theory.empirical.statistics import mean

MODE_COLOURS = {"bsp": "blue", "local": "green", "ssp": "orange", "asp": "purple"}
PALETTE = ("blue", "orange", "green", "purple", "red", "teal")  # further variants are grey
FAMILIES = ("Synchronous and local steps", "Stale gradients", "Compression", "Gossip")
COVERAGE = 0.95
# (column, label, unit)
X_AXES = (
    ("step", "steps", "plain"),
    ("bytes", "bytes sent, all ranks", "bytes"),
    ("seconds", "simulated time", "seconds"),
)


@dataclass(frozen=True)
class Trace:
    """A variant's curve: x values by axis name, and the mean f - f*; arrays (m,)."""

    row: RowRecord
    x: dict[str, Array]
    y: Array
    low: Array = None
    high: Array = None
    predicted: Array = None

    @property
    def family(self) -> str:
        """The one of `FAMILIES` that names the variant's main way to save communication."""
        name = self.row.architecture.partition(":")[0]
        if name in architectures and issubclass(architectures[name], Neighbours | Pairwise):
            return FAMILIES[3]
        if self.row.compressor != "identity":
            return FAMILIES[2]
        return FAMILIES[self.row.synchronization.startswith(("ssp", "asp"))]


def gap_name(results: ResultFolder, problem: str) -> str:
    """Return the name of the metric: f - f*, or the loss if f* is unknown."""
    return "loss" if results.settings(problem).f_star is None else "f - f*"


def curves(results: ResultFolder, problem: str) -> Markup:
    """Return the plots of `problem`."""
    traces = list(read_traces(results, problem))
    if not traces:
        return element("p", "No curves were written for this problem.", class_="note")
    y_label = gap_name(results, problem)
    x_ranges = {}
    for name, *_ in X_AXES:
        x = positive_values([trace.x[name] for trace in traces])
        x_ranges[name] = (float(x.min()), float(x.max())) if x.size else (0.5, 1.0)
    y_range, bsp = _y_range(traces), [trace for trace in traces if trace.row.name == "bsp"]
    others = [trace for trace in traces if trace.row.name != "bsp"]
    groups = {name: [trace for trace in others if trace.family == name] for name in FAMILIES}
    groups = {name: group for name, group in groups.items() if group}
    if len(others) <= len(PALETTE):
        groups = {"All variants": others}
    return join(
        _row(problem, title, bsp, group, x_ranges, y_range, y_label)
        for title, group in groups.items()
    )


def read_traces(results: ResultFolder, problem: str) -> Iterator[Trace]:
    """Yield the mean curve of every row, with the simulator's bytes and times if there are any."""
    records: defaultdict[tuple[str, str], list[CurveRecord]] = defaultdict(list)
    for record in results.curves:
        if record.problem == problem and record.chosen and record.clock:
            records[record.name, record.backend].append(record)
    plots = {plot.name: plot.series for plot in results.plots if plot.problem == problem}
    for row in results.rows:
        runs = records[row.name, "simulator"] or records[row.name, "mpi"]
        if row.problem == problem and runs:
            trace = _trace(row, runs, results.settings(problem).f_star or 0.0)
            lines = [line for series in plots.get(row.name, [])[:1] for line in series.lines]
            y = {one.kind: np.array(one.y, float) for one in lines if len(one.y) == len(trace.y)}
            # The reference runs do not describe a library that fails.
            measured = y.get("measured" if row.verdict == "FAILS" else "reference")
            if measured is not None:
                trace = Trace(row, trace.x, np.where(measured < 1e100, measured, np.nan))
            yield replace(trace, predicted=y.get("theory"))


def _trace(row: RowRecord, runs: Sequence[CurveRecord], f_star: float) -> Trace:
    length = min(len(run.clock) for run in runs)
    table = {
        name: np.array([(getattr(run, name) or run.clock)[:length] for run in runs], np.float64)
        for name in ("step", "bytes", "seconds", "loss")
    }
    estimates = [mean(column - f_star, COVERAGE) for column in table.pop("loss").T]
    y, low, high = np.array([astuple(estimate) for estimate in estimates]).T
    return Trace(row, {name: values.mean(axis=0) for name, values in table.items()}, y, low, high)


def positive_values(arrays: Sequence[Array]) -> Array:
    """Return the finite, positive entries of all `arrays`, which a log axis can show."""
    flat = np.concatenate(arrays)
    return flat[np.isfinite(flat) & (flat > 0)]


def _y_range(traces: Sequence[Trace]) -> tuple[float, float] | None:
    """Return the shared y range, from below the smallest value to above the initial one."""
    positive = positive_values([trace.y for trace in traces])
    starts = [trace.y[0] for trace in traces if isfinite(trace.y[0]) and trace.y[0] > 0]
    if not positive.size or not starts:
        return None
    return float(positive.min()) / 1.3, max(starts) * 1.15


def _row(
    problem: str,
    title: str,
    bsp: Sequence[Trace],
    traces: Sequence[Trace],
    x_ranges: dict[str, tuple[float, float]],
    y_range: tuple[float, float] | None,
    y_label: str,
) -> Markup:
    """Return a row of plots, one per x axis, with a shared legend."""
    ranked = sorted(traces, key=lambda trace: inf if trace.row.gap is None else trace.row.gap)
    chosen = [*zip(bsp, ["ink"], strict=False), *zip(ranked, PALETTE, strict=False)]
    rest, plots, lines = ranked[len(PALETTE) :], list[Markup](), list[PlotLine]()
    for name, label, unit in X_AXES:
        log, (least, most) = name != "step", x_ranges[name]
        span = (least / 1.15, most * 1.3) if log else (0.0, most)
        axes = Axes(label, y_label, log, y_range is not None, unit, x_range=span, y_range=y_range)
        lines = [PlotLine("", trace.x[name], trace.y, "muted", thin=True) for trace in rest]
        for trace, colour in chosen:
            if trace.predicted is not None:
                lines.append(PlotLine("", trace.x[name], trace.predicted, colour, wide=True))
        for number, (trace, colour) in enumerate(chosen, 1):
            caption = f"{trace.row.name}: {scientific(trace.row.gap)}"
            curve = trace.x[name], trace.y, colour, trace.low, trace.high
            lines.append(PlotLine(caption, *curve, number=number))
        alt = f"{problem}, {title}: {y_label} against {label}"
        plots.append(element("div", panel(lines, axes, alt)))
    caption = legend(lines, *([f"grey: {len(rest)} more"] if rest else []))
    return figure(title, element("div", *plots, class_="pictures"), caption)
