"""The report's collapsible details of every variant: its figures, curves and checks."""

import shlex
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import numpy as np

from bench.curves.comparison import gap_name
from bench.harness.families import DESCRIPTIONS, method_title
from bench.output.numbers import DIVERGED_ABOVE
from bench.output.schema import CHECK_LABELS, CheckRecord, ExponentRecord, Plot, RowRecord
from bench.rates.section import theorems_of
from bench.report.markup import Markup, document, element, intro, join
from bench.report.pictures import Axes, PlotLine, legend, panel
from bench.report.results import ResultFolder
from bench.report.tables import all_figures, badge

LINE_STYLES = {
    "measured": ("blue", ""),
    "reference": ("orange", "5 2"),
    "theory": ("ink", "3 3"),
    "bound": ("red", "1 3"),
}
# status -> (symbol, CSS class)
MARKS = {"passed": ("✓", "right"), "failed": ("✗", "wrong"), "undecided": ("?", "star")}
# Of the other checks, those that do not apply and routine passes are omitted.
ALWAYS_SHOWN = ("reference", "prediction", "rate", "bound", "distance", "bytes")


def sections(results: ResultFolder, with_plots: bool) -> Iterator[tuple[str, str, Markup]]:
    """Yield the id, title and content of one section per problem."""
    plots = {(plot.problem, plot.name): plot.series for plot in results.plots if with_plots}
    for number, problem in enumerate(results.problems, 1):
        rows = [row for row in results.rows if row.problem == problem]
        # Failed rows come first, and those that hold last.
        rows.sort(key=lambda row: (row.verdict != "FAILS", row.verdict == "HOLDS"))
        gap = gap_name(results, problem)
        details = (
            _details(row, plots.get((problem, row.name), ()), gap, results.exponents)
            for row in rows
        )
        yield f"checks-{number}", f"{problem}: each variant in detail", join(details)


def _details(
    row: RowRecord, plots: Sequence[Plot], gap: str, exponents: Sequence[ExponentRecord]
) -> Markup:
    verdict = badge(row.verdict, row.evidence) if row.verdict else None
    title = method_title(row.name, row.method) or row.name
    summary = element("summary", title, " ", verdict, element("small", row.variant))
    description = None
    if row.name in DESCRIPTIONS:
        description = intro(f"--variant {row.name}: {DESCRIPTIONS[row.name]}")
    theorems = theorems_of(row.method, exponents) if row.method else None

    names = [name for name in ALWAYS_SHOWN if name in row.checks]
    for name, check in row.checks.items():
        if name not in ALWAYS_SHOWN and check.status in MARKS:
            if check.status != "passed" or name not in ("divergence", "simulator"):
                names.append(name)
    checks = element("ul", *(_check(name, row.checks[name]) for name in names), class_="checks")
    panels = (curve_plot(row.name, series) for series in plots)
    body = element("div", *panels, checks, class_="pictures checked")

    content = summary, description, theorems, all_figures(row, gap), body
    return element("details", *content, class_="row", open=_needs_attention(row))


def _needs_attention(row: RowRecord) -> bool:
    if row.verdict:
        return row.verdict != "HOLDS"
    comparable = row.bytes_formula is not None and row.bytes_per_round is not None
    return row.identical is False or (comparable and row.bytes_formula != row.bytes_per_round)


def _check(name: str, check: CheckRecord) -> Markup:
    sign, style = MARKS.get(check.status, ("–", "note"))
    label = element("b", f"{sign} {CHECK_LABELS.get(name, name)}", class_=style, title=check.status)
    meter = None
    if name == "bound" and check.value is not None and check.status in MARKS:
        meter = element("meter", value=check.value, max=1, aria_label="measured / bound")
    return element("li", label, " ", check.detail, meter)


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


def unfinished_page(rows: Sequence[Mapping[str, Any]], folder: Path) -> str:
    """Return the page of a run in progress: the verdicts so far, without plots."""
    items = (element("li", f"{row['verdict']}: {row['name']} on {row['problem']}") for row in rows)
    command = element("code", f"python -m mpiddl bench report {shlex.quote(str(folder))}")
    notice = element("p", "This run has not finished. To plot the rows below, run ", command)
    return document("mpiddl bench", element("h1", "mpiddl bench"), notice, element("ul", *items))
