"""Loss curves of a problem against rounds, bytes and time: one row of plots per architecture.

All plots of a problem share their axis ranges. Colour indicates the synchronization mode. In each
row the best variants of each mode, with and without compression, are thick and numbered; the others
are thin and grey.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from math import inf, isfinite
from typing import Any

import numpy as np

from bench.html.markup import Markup, element, join
from bench.html.pictures import DASHES, Axes, Stroke, legend, panel
from bench.html.results import Bench
from bench.output.numbers import scientific
from bench.output.schema import CurveRecord, RowRecord
from mpiddl.architecture import architectures
from mpiddl.architecture.neighbours import Neighbours
from mpiddl.architecture.pairwise import Pairwise
from mpiddl.architecture.parameter_server import ServerArchitecture
from mpiddl.arrays import Array
from theory.empirical.statistics import mean

__all__ = ["WHEN", "curves", "gap_name"]

# The colour of each synchronization mode.
WHEN = {"bsp": "blue", "local": "green", "ssp": "orange", "asp": "purple"}
ALSO_LOCAL = ("post_local", "growing")
MAX_NUMBERED = 5  # maximum numbered lines per plot
COVERAGE = 0.95
# (column, label, unit)
X_AXES = (
    ("clock", "communication round", "plain"),
    ("bytes", "bytes sent, all ranks", "bytes"),
    ("seconds", "simulated time", "seconds"),
)


@dataclass(frozen=True)
class Trace:
    """A variant's curve: x values by axis name, mean f - f* and its interval; arrays (m,)."""

    row: RowRecord
    x: dict[str, Array]
    y: Array
    low: Array
    high: Array

    @property
    def kind(self) -> tuple[str, bool]:
        """The synchronization mode, and whether messages are uncompressed."""
        sync = self.row.synchronization.partition(":")[0]  # when: the synchronization
        # words: the compressor
        return "local" if sync in ALSO_LOCAL else sync, self.row.compressor == "identity"

    @property
    def family(self) -> str:
        """The architecture family, or the stored name if the architecture is not registered."""
        name = self.row.architecture.partition(":")[0]  # with_whom: the architecture
        if name not in architectures:
            return name
        kind = architectures[name]
        if issubclass(kind, ServerArchitecture):
            return "Parameter server"
        return "Gossip" if issubclass(kind, Neighbours | Pairwise) else "All-reduce"


def gap_name(bench: Bench, problem: str) -> str:
    """Return the name of the metric: f - f*, or the loss if f* is unknown."""
    return "loss" if bench.facts(problem).f_star is None else "f - f*"


def curves(bench: Bench, problem: str) -> Markup:
    """Return the plots of `problem`."""
    f_star = bench.facts(problem).f_star
    traces = list(_traces(bench, problem, f_star))
    if not traces:
        return element("p", "No curves were written for this problem.", class_="note")
    y_label = gap_name(bench, problem)
    x_ranges = {name: _span([trace.x[name] for trace in traces]) for name, *_ in X_AXES}
    rows: defaultdict[str, list[Trace]] = defaultdict(list)
    for trace in traces:
        rows[trace.family].append(trace)
    y_range = _y_range(traces)
    return join(
        _row(problem, title, group, x_ranges, y_range, y_label) for title, group in rows.items()
    )


def _traces(bench: Bench, problem: str, f_star: float | None) -> Iterator[Trace]:
    """Yield the mean curve of every row, preferring simulated runs to MPI runs."""
    records: defaultdict[tuple[str, str], list[CurveRecord]] = defaultdict(list)
    for record in bench.curves:
        if record.problem == problem and record.chosen and record.clock:
            records[record.name, record.world].append(record)  # world: "mpi" or "simulator"
    for row in bench.rows:
        if row.problem == problem:
            runs = records[row.name, "simulator"] or records[row.name, "mpi"]
            if runs:
                yield _trace(row, runs, f_star or 0.0)


def _trace(row: RowRecord, runs: Sequence[CurveRecord], f_star: float) -> Trace:
    length = min(len(run.clock) for run in runs)
    table = {
        name: np.array([getattr(run, name)[:length] for run in runs], dtype=np.float64)
        for name in ("clock", "bytes", "seconds", "loss")
    }
    estimates = [mean(column - f_star, COVERAGE) for column in table.pop("loss").T]
    y, low, high = (
        np.array([getattr(estimate, name) for estimate in estimates])
        for name in ("value", "low", "high")
    )
    return Trace(row, {name: values.mean(axis=0) for name, values in table.items()}, y, low, high)


def _span(values: Sequence[Array]) -> tuple[float, float]:
    """Return the range of the finite, positive values."""
    flat = np.concatenate(values)
    flat = flat[np.isfinite(flat) & (flat > 0)]
    return (float(flat.min()), float(flat.max())) if flat.size else (0.5, 1.0)


def _y_range(traces: Sequence[Trace]) -> tuple[float, float] | None:
    """Return the shared y range, from below the smallest value to above the initial one."""
    flat = np.concatenate([trace.y for trace in traces])
    positive = flat[np.isfinite(flat) & (flat > 0)]
    starts = [trace.y[0] for trace in traces if isfinite(trace.y[0]) and trace.y[0] > 0]
    if not positive.size or not starts:
        return None
    return float(positive.min()) / 1.6, max(starts) * 1.6


def _row(
    problem: str,
    title: str,
    traces: Sequence[Trace],
    x_ranges: dict[str, tuple[float, float]],
    y_range: tuple[float, float] | None,
    y_label: str,
) -> Markup:
    """Return a row of plots, one per x axis, with a shared legend."""
    chosen = _choose(traces)
    colours = {id(trace): WHEN.get(trace.kind[0], "red") for trace in chosen}
    pictures: list[Markup] = []
    strokes: list[Stroke] = []
    for name, label, unit in X_AXES:
        log = name != "clock"
        least, most = x_ranges[name]
        span = (least / 1.15, most * 1.3) if log else (0.0, most)
        axes = Axes(label, y_label, log, y_range is not None, unit, x_range=span, y_range=y_range)
        strokes, used = [], defaultdict[str, int](int)
        rest = [trace for trace in traces if id(trace) not in colours]
        strokes += [Stroke("", trace.x[name], trace.y, "muted", thin=True) for trace in rest]
        for number, trace in enumerate(chosen, 1):
            colour = colours[id(trace)]
            dash, used[colour] = DASHES[used[colour] % len(DASHES)], used[colour] + 1
            caption = f"{trace.row.name}: {scientific(trace.row.gap)}"
            low, high = (trace.low, trace.high) if len(trace.y) else (None, None)
            strokes.append(Stroke(caption, trace.x[name], trace.y, colour, low, high, dash, number))
        alt = f"{problem}, {title}: {y_label} against {label}; best: {strokes[-1].label}"
        pictures.append(element("div", panel(strokes, axes, alt)))
    others = len(traces) - len(chosen)
    more = [f"grey: {others} more"] if others else []
    return element(
        "figure",
        element("h4", title),
        element("div", *pictures, class_="pictures"),
        element("figcaption", legend(strokes, *more)),
    )


def _choose(traces: Sequence[Trace]) -> list[Trace]:
    """Return the curves to number, sorted by loss: the best of each kind, then the next best."""
    ranked = sorted(traces, key=lambda trace: inf if trace.row.gap is None else trace.row.gap)
    firsts: dict[Any, Trace] = {}
    for trace in ranked:
        firsts.setdefault(trace.kind, trace)
    best = {id(trace) for trace in list(firsts.values())[:MAX_NUMBERED]}
    others = (id(trace) for trace in ranked if id(trace) not in best)
    best.update(list(others)[: MAX_NUMBERED - len(best)])
    return [trace for trace in ranked if id(trace) in best]
