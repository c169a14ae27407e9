"""The report's section on the proved bounds."""

from collections.abc import Iterator, Sequence

from bench.bounds import on_data, table
from bench.bounds.record import BoundRecord
from bench.report.evidence import curve_plot
from bench.report.markup import Markup, Section, element, intro, join
from bench.report.results import ResultFolder
from bench.report.tables import badge, data_table, scrollable, small


def sections(results: ResultFolder, with_plots: bool) -> Iterator[Section]:
    """Yield the section, if the folder has bounds."""
    if records := results.records.get("bounds"):
        first = records[0]
        if first.terms:
            opening, legend, tabulate = table.introduction, table.LEGEND, _table
        else:
            opening, legend, tabulate = on_data.introduction, on_data.LEGEND, on_data.table
        parts = [intro(" ".join(opening(first)))]
        entries = (element("li", element("b", name), f": {text}") for name, text in legend.items())
        parts.append(element("ul", *entries, class_="checks"))

        parts.append(tabulate(records))
        conclusions = (element("li", text) for text in table.conclusions(records))
        parts.append(element("ul", *conclusions))

        plots = []
        if with_plots:
            for bound in records:
                for series in bound.series:
                    plot = curve_plot(bound.rule, series)
                    plots.append(element("figure", element("h4", bound.rule), plot))
        parts.append(element("div", *plots, class_="pictures"))
        yield "bounds", f"{first.problem}: proved bounds", join(parts)


def _table(records: Sequence[BoundRecord]) -> Markup:
    """Return the table of proved bounds."""
    names = [
        f"{term}, {kind}" for term in table.TERM_LABELS.values() for kind in ("measured", "proved")
    ]
    names = ["rule", "verdict", *names, "bugs caught"]
    headers = (element("th", name, scope="col") for name in names)
    body = (
        element(
            "tr",
            element("th", bound.rule, small(bound.reason), scope="row"),
            element("td", badge(bound.verdict)),
            *(element("td", text) for text in table.cells(bound)),
        )
        for bound in records
    )
    return scrollable(data_table("Proved bounds", headers, body, "variants"), "table of bounds")
