"""The proved bounds in a result folder of version 0.6.0, which trained on data.

They are other quantities than today's, so `migrate` cannot convert them.
"""

from collections.abc import Sequence

from bench.bounds.record import BoundRecord
from bench.output.numbers import format_plain
from bench.report.markup import Markup, element
from bench.report.tables import badge, data_table, scrollable

LEGEND = {
    "measured": "the workers' mean squared distance from the optimum at the end of one MPI run",
    "proved": "a bound on its expectation, derived from the rule's code and checked exactly",
    "catalogue": "a theorem proved by hand, at the initial noise; most bound only the mean model",
    "isolated": "the control: workers that never communicate. A bound must exclude them to count",
}


def introduction(bound: BoundRecord) -> list[str]:
    """Return the sentences above the table."""
    return [
        f"Rules of the survey, trained with ridge {bound.ridge}, {bound.workers} workers with "
        f"sorted shards, {bound.steps} steps of size {bound.step_size:g}."
    ]


def table(records: Sequence[BoundRecord]) -> Markup:
    """Return the table of these bounds."""
    names = "rule", "verdict", "measured", "proved", "proved / measured", "catalogue", "isolated"
    headers = (element("th", name, scope="col") for name in names)

    body = (
        element(
            "tr",
            element("th", bound.rule, element("small", bound.reason), scope="row"),
            element("td", badge(bound.verdict)),
            element("td", format_plain(bound.measured, 3)),
            element("td", format_plain(bound.proved, 3)),
            element("td", format_plain(bound.looseness, 3)),
            element("td", format_plain(bound.catalogue, 3), element("small", bound.theorem)),
            element("td", format_plain(bound.isolated, 3)),
        )
        for bound in records
    )
    return scrollable(data_table("Proved bounds", headers, body, "variants"), "table of bounds")
