"""The report's collapsible details of every variant: its figures, curves and checks."""

import shlex
from collections.abc import Iterator, Sequence

from bench.curves.comparison import gap_name
from bench.curves.variants_table import all_figures
from bench.harness.families import DESCRIPTIONS, method_title
from bench.output.schema import CHECK_LABELS, CheckRecord, ExponentRecord, Plot, RowRecord
from bench.report.evidence import curve_plot
from bench.report.markup import Markup, Section, element, intro, join, rate_anchor
from bench.report.results import ResultFolder
from bench.report.tables import badge

# status -> (symbol, CSS class)
MARKS = {"passed": ("✓", "right"), "failed": ("✗", "wrong"), "undecided": ("?", "star")}
# Of the other checks, those that do not apply and routine passes are omitted.
ALWAYS_SHOWN = ("reference", "prediction", "rate", "bound", "distance", "bytes")


def sections(results: ResultFolder, with_plots: bool) -> Iterator[Section]:
    """Yield the id, title and content of one section per problem."""
    plots = {(plot.problem, plot.name): plot.series for plot in results.plots if with_plots}
    for number, problem in enumerate(results.problems, 1):
        rows = [row for row in results.rows if row.problem == problem]
        # Failed rows come first, and those that hold last.
        rows.sort(key=lambda row: (row.verdict != "FAILS", row.verdict == "HOLDS"))
        gap = gap_name(results, problem)
        details = (
            _details(row, plots.get((problem, row.name), ()), gap, results.records.get("rates", ()))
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


def theorems_of(method: str, records: Sequence[ExponentRecord]) -> Markup:
    """Return a paragraph that leads from a variant to its row in the table of rates."""
    theorems = dict.fromkeys(one.theorem for one in records if one.method == method)
    opening = "In the table of rates, this method is "
    command = element("code", f"python -m mpiddl theory show {shlex.quote(method)}")
    if not theorems:  # the run has not measured it
        return element("p", opening, method, ". For its theorems, run ", command)
    link = element("a", method, href=f"#{rate_anchor(method)}")
    return element("p", opening, link, f", with the theorems {', '.join(theorems)}. See ", command)
