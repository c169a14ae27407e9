"""The report's section on the seven methods: their table, and a timeline of each."""

from collections.abc import Iterator, Sequence

from bench.harness.timelines.bars import Timeline
from bench.report import timelines
from bench.report.markup import Markup, Section, element, intro, join
from bench.report.results import ResultFolder
from bench.report.tables import badge, data_table, scrollable
from bench.schedules.table import HEADERS, ScheduleRecord, explanation, failures, tables_by_model

INTRODUCTION = (
    "The methods of the quantitative survey, with ring all-reduce (A2A) or parameter servers (PS). "
    "BSP sends one message after the backward pass, and WFBP one for each layer during it. MG-WFBP "
    "merges layers, and ByteScheduler sends chunks of the earliest layers first. Each model has a "
    "real network's layers. Its tensors and the link are shrunk by the same factor, so the times "
    "stay. A method holds only if it also ends at the model of synchronous SGD. The timelines show "
    "two steps of one worker."
)


def sections(results: ResultFolder, with_plots: bool) -> Iterator[Section]:
    """Yield the section, if the folder has step times. Its timelines need no Matplotlib."""
    if records := results.records.get("schedules"):
        yield "seven-methods", "Overlap", section(records)


def section(records: Sequence[ScheduleRecord]) -> Markup:
    """Return the explanation, the timelines and the tables."""
    figures = []
    for title, rows in tables_by_model(records).items():
        headers = (element("th", name, scope="col") for name in HEADERS)
        body = []
        for name, *times, verdict in rows:
            entries = (element("td", text) for text in (*times, badge(verdict)))
            body.append(element("tr", element("th", name, scope="row"), *entries))
        table = scrollable(data_table(title, headers, body, "variants"), "table of schedules")
        figures.append(element("figure", element("h4", title), table))

    parts = [intro(INTRODUCTION), *map(intro, explanation(records))]
    parts.append(element("div", *figures, class_="pairs"))
    parts += [element("p", line) for line in failures(records)]

    by_model: dict[str, list[Timeline]] = {}
    for record in records:
        if record.timeline is not None:
            by_model.setdefault(record.model, []).append(record.timeline)
    if by_model:
        parts.insert(1, timelines.side_by_side(by_model))
    return join(parts)
