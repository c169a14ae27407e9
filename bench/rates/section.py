"""The report's section on the table of rates."""

from collections.abc import Callable, Iterator, Sequence

lazy from matplotlib.figure import Figure

from bench.output.files import BOUNDS_PICTURE
from bench.output.schema import EXPONENTIAL, ExponentRecord, by_method
from bench.rates import bounds_picture, rates_picture, table
from bench.rates.of_variants import section as variant_rates
from bench.report.markup import Markup, Section, element, intro, join, rate_anchor
from bench.report.pictures import embed, placeholder, plot_style
from bench.report.results import ResultFolder
from bench.report.slides import light_colour
from bench.report.tables import badge, data_table, scrollable

type Draw = Callable[[Sequence[ExponentRecord], Callable[[str], str]], Figure]

INTRODUCTION = (
    "How the error scales with the steps T, the workers n and a method's own variables, on hard "
    "functions. The leading term of a rate is measured with gradient noise, and the term that a "
    "method adds with exact gradients. Terms that fall faster are not measured. Each letter has "
    "its measured power, which must be within {tolerance} of the proved power in brackets. "
    "Compressors are random-k."
)
SEPARATE_RUNS = (
    "The two terms come from separate runs, over a factor of 4 in T, and the leading one from mild "
    "settings such as H = 2."
)
FROM_THE_LIBRARY = "The library must also equal each method's NumPy recursion in the first {}."
FROM_RECURSIONS = (
    "The exponents come from each method's NumPy recursion, which the library must equal in the "
    "first {}."
)
EXPONENTIAL_TERM = (
    "For a term exp(-T/x), the runs measure x, the steps in which the error falls by a factor e. "
    "The table has the powers of x/T."
)
BOUNDS_INTRODUCTION = (
    "The library's error must stay below the bound of each cell's theorem, at every step size of a "
    "grid that the theorem admits. It is taken where the theorem takes it: at the workers' mean "
    "model, or at the model that has all gradients so far."
)


def sections(results: ResultFolder, with_plots: bool) -> Iterator[Section]:
    """Yield the section on the table, and that on users' variants, if the folder has them."""
    if records := results.records.get("rates"):
        yield "rates", "Table of rates", section(records, with_plots)
    yield from variant_rates.sections(results.records.get("variant_rates", ()), with_plots)


def slides(results: ResultFolder) -> Iterator[tuple[str, Figure]]:
    """Yield the picture of the bounds, if the folder has their curves."""
    records = results.records.get("rates", ())
    if bounds_picture.pictured_curves(records):
        yield BOUNDS_PICTURE, bounds_picture.draw(records, light_colour)


def section(records: Sequence[ExponentRecord], with_plots: bool) -> Markup:
    """Return the picture of the bounds, that of the exponents, and the table."""
    parts = [intro(BOUNDS_INTRODUCTION)] if table.has_cell_bounds(records) else []
    if with_plots and bounds_picture.pictured_curves(records):
        parts.insert(0, _picture(bounds_picture.draw, records, bounds_picture.TITLE))

    parts.append(intro(_introduction(records)))
    if with_plots:
        alt = "The error of each method against its steps and its parameter."
        parts.append(_picture(rates_picture.draw, records, f"{alt} {rates_picture.CAPTION}"))

    parts.append(scrollable(_table(records), "table of rates"))
    parts += [element("p", note) for note in _notes(records)]
    return join(parts)


def _picture(draw: Draw, records: Sequence[ExponentRecord], alt: str) -> Markup:
    with plot_style():
        return embed(draw(records, placeholder), alt)


def _table(records: Sequence[ExponentRecord]) -> Markup:
    classes = [*table.by_losses(records)]
    titles = ["method", "verdict", *classes]
    has_bound_column = not table.has_cell_bounds(records)
    if has_bound_column:
        titles.append("run/bound")

    headers = (element("th", title, scope="col") for title in titles)
    body = [_row(row, classes, has_bound_column) for row in by_method(records).values()]
    return data_table("Measured exponents", headers, body, "variants")


def _notes(records: Sequence[ExponentRecord]) -> Iterator[str]:
    yield from table.marks_legend([*by_method(records).values()])
    yield from table.caveats(records)
    yield table.variables_legend(records)
    if any(record.term == EXPONENTIAL for record in records):
        yield EXPONENTIAL_TERM
    yield f"{table.bound_legend(records)}. {table.SAMPLING_ERROR}"


def _introduction(records: Sequence[ExponentRecord]) -> str:
    """Say what was measured, on what, and by which limits it was judged."""
    tolerances = sorted({record.tolerance for record in records})
    tolerance = f"{tolerances[0]} to {tolerances[-1]}" if len(tolerances) > 1 else tolerances[0]
    steps = records[0].library_steps
    compared = f"{steps} steps" if steps else "rounds"

    sentences = [INTRODUCTION.format(tolerance=tolerance)]
    if table.is_from_library(records):
        sentences += [SEPARATE_RUNS, table.where_measured(records)]
        sentences.append(FROM_THE_LIBRARY.format(compared))
    else:
        sentences.append(FROM_RECURSIONS.format(compared))
    return " ".join(sentences)


def _row(row: Sequence[ExponentRecord], classes: Sequence[str], has_bound_column: bool) -> Markup:
    reasons = (element("small", reason) for reason in table.reasons(row))
    name = element("th", table.method_label(row), *reasons, scope="row")

    cells = table.by_losses(row)
    exponents = (_cell(cells.get(losses, [])) for losses in classes)
    texts: list[str] = [badge(table.row_verdict(row)), *exponents]
    if has_bound_column:
        texts.append(table.bound_text(row))
    data = (element("td", text) for text in texts)
    return element("tr", name, *data, id=rate_anchor(row[0].method))


def _cell(cell: Sequence[ExponentRecord]) -> Markup:
    """Return the name of a cell's theorem above the measured powers of each term, and its bound."""
    terms = dict.fromkeys(record.term for record in cell)
    lines = [f"{term}: {table.term_text(cell, term)}" for term in terms]
    if table.has_cell_bounds(cell):
        lines.append(f"error/bound: {table.bound_text(cell)}")
    return join([cell[0].theorem if cell else None, *(element("small", line) for line in lines)])
