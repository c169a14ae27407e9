"""The comparison of a problem's variants: loss against steps, bytes and time.

There is one row of plots per family, each with BSP in it, and all share their axis ranges. A
measured line lies on a broad, pale line of its colour, which is its prediction.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import astuple, dataclass, replace
from math import inf, isfinite

import numpy as np

from bench.harness.families import FAMILIES, family_of, method_and_variant
from bench.output.numbers import DIVERGED_ABOVE, scientific
from bench.output.schema import CurveRecord, RowRecord
from bench.report.markup import Markup, element, figure, join
from bench.report.pictures import Axes, PlotLine, legend, panel, positive_values
from bench.report.results import ResultFolder
from mpiddl.arrays import Array
from theory.common.statistics import mean

PALETTE = ("blue", "orange", "green", "purple", "red", "teal", "brown")  # further ones are grey
COVERAGE = 0.95
LINE_WIDTH = 0.05  # curves within this share of each other cannot be told apart on the log axis
# (column, label, unit)
X_AXES = (
    ("step", "steps", "plain"),
    ("bytes", "simulated bytes", "bytes"),
    ("seconds", "simulated time", "seconds"),
)


@dataclass(frozen=True)
class MeanCurve:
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
        return family_of(self.row.synchronization, self.row.architecture, self.row.compressor)


def gap_name(results: ResultFolder, problem: str) -> str:
    """Return the name of the metric: f - f*, or the loss if f* is unknown."""
    return "loss" if results.settings(problem).f_star is None else "f - f*"


def curves(results: ResultFolder, problem: str) -> Markup:
    """Return the plots of `problem`."""
    means = list(mean_curves(results, problem))
    if not means:
        return element("p", "No curves were written for this problem.", class_="note")

    y_label = gap_name(results, problem)
    x_ranges = {}
    for name, *_ in X_AXES:
        x = positive_values([curve.x[name] for curve in means])
        x_ranges[name] = (float(x.min()), float(x.max())) if x.size else (0.5, 1.0)
    y_range = _y_range(means)

    # Variants are split into families only if there are too few colours for one row of plots.
    bsp = [curve for curve in means if curve.row.name == "bsp"]
    others = [curve for curve in means if curve.row.name != "bsp"]
    groups = {}
    for family in FAMILIES:
        members = [curve for curve in others if curve.family == family]
        if members:
            groups[family] = members
    if len(others) <= len(PALETTE):
        groups = {"All variants": others}
    return join(
        _row(problem, title, bsp, group, x_ranges, y_range, y_label)
        for title, group in groups.items()
    )


def mean_curves(results: ResultFolder, problem: str) -> Iterator[MeanCurve]:
    """Yield the mean curve of every row, with the simulator's bytes and times if there are any."""
    records: defaultdict[tuple[str, str], list[CurveRecord]] = defaultdict(list)
    for record in results.curves:
        if record.problem == problem and record.chosen and record.clock:
            records[record.name, record.backend].append(record)
    plots = {plot.name: plot.series for plot in results.plots if plot.problem == problem}

    for row in results.rows:
        runs = records[row.name, "simulator"] or records[row.name, "mpi"]
        if row.problem == problem and runs:
            curve = _mean_curve(row, runs, results.settings(problem).f_star or 0.0)

            # A row's first plot, if it has one, holds the reference runs and the prediction.
            by_kind = {}
            for loss_plot in plots.get(row.name, [])[:1]:
                for line in loss_plot.lines:
                    if len(line.y) == len(curve.y):
                        by_kind[line.kind] = np.array(line.y, float)

            # The reference runs do not describe a library that fails.
            measured = by_kind.get("measured" if row.verdict == "FAILS" else "reference")
            if measured is not None:
                curve = MeanCurve(
                    row, curve.x, np.where(measured < DIVERGED_ABOVE, measured, np.nan)
                )
            yield replace(curve, predicted=by_kind.get("theory"))


def _mean_curve(row: RowRecord, runs: Sequence[CurveRecord], f_star: float) -> MeanCurve:
    """Average `runs` over their seeds, up to the end of the shortest."""
    length = min(len(run.clock) for run in runs)
    table = {
        name: np.array([(getattr(run, name) or run.clock)[:length] for run in runs], np.float64)
        for name in ("step", "bytes", "seconds", "loss")
    }
    estimates = [mean(column - f_star, COVERAGE) for column in table.pop("loss").T]
    y, low, high = np.array([astuple(estimate) for estimate in estimates]).T
    x = {name: values.mean(axis=0) for name, values in table.items()}
    return MeanCurve(row, x, y, low, high)


def _y_range(means: Sequence[MeanCurve]) -> tuple[float, float] | None:
    """Return the shared y range, from below the smallest value to above the initial one."""
    positive = positive_values([curve.y for curve in means])
    starts = [curve.y[0] for curve in means if isfinite(curve.y[0]) and curve.y[0] > 0]
    if not positive.size or not starts:
        return None
    return float(positive.min()) / 1.3, max(starts) * 1.15


def overlapping(means: Sequence[MeanCurve]) -> list[list[str]]:
    """Return the groups of curves that hide one another in the plot against steps, by name."""

    def coincide(first: MeanCurve, second: MeanCurve) -> bool:
        sparse, dense = sorted((first, second), key=lambda curve: len(curve.y))
        between = np.interp(sparse.x["step"], dense.x["step"], dense.y)
        return bool(np.allclose(sparse.y, between, rtol=LINE_WIDTH, atol=0))

    groups: list[list[MeanCurve]] = []
    for curve in means:
        if group := next((group for group in groups if coincide(group[0], curve)), None):
            group.append(curve)
        else:
            groups.append([curve])
    return [
        [method_and_variant(curve.row) for curve in group] for group in groups if len(group) > 1
    ]


def _row(
    problem: str,
    title: str,
    bsp: Sequence[MeanCurve],
    means: Sequence[MeanCurve],
    x_ranges: dict[str, tuple[float, float]],
    y_range: tuple[float, float] | None,
    y_label: str,
) -> Markup:
    """Return a row of plots, one per x axis, with a shared legend."""
    ranked = sorted(means, key=lambda curve: inf if curve.row.gap is None else curve.row.gap)
    coloured = [*zip(bsp, ["ink"], strict=False), *zip(ranked, PALETTE, strict=False)]
    grey = ranked[len(PALETTE) :]

    plots = list[Markup]()
    lines = list[PlotLine]()
    for name, label, unit in X_AXES:
        log = name != "step"
        low, high = x_ranges[name]
        span = (low / 1.15, high * 1.3) if log else (0.0, high)
        axes = Axes(label, y_label, log, y_range is not None, unit, x_range=span, y_range=y_range)

        # Later lines lie on top: grey curves, then predictions, then measurements.
        lines = [PlotLine("", curve.x[name], curve.y, "muted", thin=True) for curve in grey]
        for curve, colour in coloured:
            if curve.predicted is not None:
                lines.append(PlotLine("", curve.x[name], curve.predicted, colour, wide=True))
        for number, (curve, colour) in enumerate(coloured, 1):
            caption = f"{method_and_variant(curve.row)}: {scientific(curve.row.gap)}"
            x = curve.x[name]
            lines.append(
                PlotLine(caption, x, curve.y, colour, curve.low, curve.high, number=number)
            )
        alt = f"{problem}, {title}: {y_label} against {label}"
        plots.append(element("div", panel(lines, axes, alt)))

    notes = [f"grey: {len(grey)} more"] if grey else []
    for names in overlapping([curve for curve, _ in coloured]):
        notes.append(f"on top of each other against steps: {'; '.join(names)}")
    if any(line.wide for line in lines):
        notes.append("broad and pale: predicted")
    if any(line.low is not None for line in lines):
        notes.append("shaded: 95 % confidence interval")
    caption = legend(lines, *notes)
    return figure(title, element("div", *plots, class_="pictures"), caption)
