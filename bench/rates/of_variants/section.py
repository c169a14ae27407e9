"""The rates of users' variants, as one picture and as a section of the report."""

import re
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path

import numpy as np

from bench.rates.of_variants.table import (
    LEGEND,
    VARIANT_RATES_FILE,
    Point,
    VariantRates,
    notes,
    summary,
    table_rows,
)
from bench.report.markup import STYLE, Markup, element, figure, intro, join
from bench.report.pictures import Axes, PlotLine, legend, line_style, panel, standalone_svg
from bench.report.results import read_records
from bench.report.tables import data_table, scrollable

LINE_COLOURS = ("blue", "orange", "green", "purple", "red", "teal", "brown")
AXES = Axes("steps T", "mean squared gradient", log_x=True, log_y=True)
CAPTION = "Each error is at its best step size. Pale lines have the slopes that are proved."


def _panels(records: Sequence[VariantRates]) -> list[tuple[str, Markup, list[PlotLine]]]:
    """Return the title, the plot and the lines for each cause of error."""
    has_one_seed = len({record.seed for record in records}) == 1
    noise: list[PlotLine] = []
    drift: list[PlotLine] = []
    for index, record in enumerate(records):
        label = f"{record.variant}, on {record.workers} workers"
        label += "" if has_one_seed else f", seed {record.seed}"
        proved = record.proved
        noise += _lines(record.noise, label, index, proved.a if proved else None)
        drift += _lines(record.unlike_data, label, index, proved.b if proved else None)

    titles = "Noise on equal data", "Exact gradients on unlike data"
    return [
        (title, panel(lines, AXES, f"{title}: the error against the steps"), lines)
        for title, lines in zip(titles, (noise, drift), strict=True)
    ]


def _lines(
    points: Sequence[Point], label: str, index: int, proved_power: float | None
) -> Iterator[PlotLine]:
    """Yield the proved slope through the last point, and the errors."""
    colour, dash = line_style(LINE_COLOURS, index)
    steps = np.array([point.steps for point in points], float)
    errors = np.array([point.error for point in points], float)
    if proved_power is not None:
        slope = errors[-1:] * (steps[-1:] / steps) ** proved_power
        yield PlotLine("", steps, slope, colour, wide=True)
    yield PlotLine(label, steps, errors, colour, dash=dash, number=index + 1)


def picture(records: Sequence[VariantRates]) -> str:
    """Return an SVG document. Its panels share one legend, which may be as wide as both."""
    first, (title, plot, _) = _panels(records)
    document = standalone_svg([first, (title, plot, [])], CAPTION)

    # Many programs other than browsers know no CSS variables, so put in those of the light theme.
    theme = dict(re.findall(r"--(\w+): ([^;]+);", STYLE[: STYLE.index("}")].replace('"', "'")))
    fill_in = partial(re.sub, r"var\(--(\w+)\)", lambda match: theme.get(match[1], match[0]))
    return re.sub(r"<style>[^<]*|<[^>]*>", lambda markup: fill_in(markup[0]), document)  # not text


def sections(records: Sequence[VariantRates], with_plots: bool) -> list[tuple[str, str, Markup]]:
    """Return the report's section, unless there are no records."""
    if not records:
        return []

    parts = [intro(LEGEND)]
    if with_plots:
        figures = (figure(title, plot, legend(lines)) for title, plot, lines in _panels(records))
        parts += [element("div", *figures, class_="pictures"), element("p", CAPTION, class_="note")]
    parts += map(_variant, records)
    return [("variant-rates", "Rates of your variants", join(parts))]


def _variant(record: VariantRates) -> Markup:
    header, *rows = table_rows(record)
    headers = (element("th", title, scope="col") for title in header)
    body = (element("tr", *(element("td", cell) for cell in row)) for row in rows)
    table = data_table(f"Errors of {record.variant}", headers, body, "variants")

    title = element("h3", f"{record.variant}, on {record.workers} workers, seed {record.seed}")
    sentences = (element("p", text) for text in (summary(record), *notes(record)))
    return join([title, scrollable(table, record.variant), *sentences])


def read_variant_rates(folder: Path) -> list[VariantRates]:
    """Read the rates of users' variants, which a folder may hold with or without other results."""
    return read_records(VariantRates, folder / VARIANT_RATES_FILE)
