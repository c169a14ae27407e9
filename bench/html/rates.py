"""The report's section on the table of rates."""

import shlex
from collections.abc import Sequence
from urllib.parse import quote

from bench.html.markup import Markup, element, intro, join
from bench.html.pictures import RC_PARAMS, embed, placeholder
from bench.html.rates_picture import CAPTION, draw
from bench.html.tables import badge, data_table, scrollable
from bench.output import rates
from bench.output.row_names import row_name
from bench.output.schema import EXPONENTIAL, ExponentRecord, by_method

INTRODUCTION = (
    "How the error scales with the steps T, the workers n and a method's own variables, on hard "
    "functions. The leading term of a rate is measured with gradient noise, and the term that a "
    "method adds with exact gradients. Terms that fall faster are not measured. Each letter has "
    "its measured power, which must be within {tolerance} of the proved power in brackets. "
    "Compressors are random-k."
)
FROM_THE_LIBRARY = "The library must also equal each method's NumPy recursion in the first {}."
FROM_RECURSIONS = (
    "The exponents come from each method's NumPy recursion, which the library must equal in the "
    "first {}."
)
EXPONENTIAL_TERM = "Of an exponential term exp(-T/x), the powers are those of x/T."
SAMPLING_ERROR = "A bound is on the expectation, so a run may exceed it by its sampling error."


def section(records: Sequence[ExponentRecord], with_plots: bool) -> Markup:
    """Return the explanation, the picture and the table."""
    rows = [*by_method(records).values()]
    classes = [*rates.by_losses(records)]
    titles = "method", "verdict", *classes, "run/bound"
    headers = (element("th", title, scope="col") for title in titles)
    body = [_row(row, classes) for row in rows]
    table = data_table("Measured exponents", headers, body, "variants")

    notes = [*rates.caveats(rows), rates.variables_legend(records)]
    if any(record.term == EXPONENTIAL for record in records):
        notes.append(EXPONENTIAL_TERM)
    notes.append(f"{rates.bound_legend(records)}. {SAMPLING_ERROR}")

    parts = [intro(_introduction(records)), scrollable(table, "table of rates")]
    parts += [element("p", note) for note in notes]
    if with_plots:
        from matplotlib import rc_context

        with rc_context(RC_PARAMS):
            picture = draw(records, colour=placeholder)
            alt = f"The error of each method against its steps and its parameter. {CAPTION}"
            parts.insert(1, embed(picture, alt))
    return join(parts)


def _introduction(records: Sequence[ExponentRecord]) -> str:
    """Say what was measured, on what, and by which limits it was judged."""
    tolerances = sorted({record.tolerance for record in records})
    tolerance = f"{tolerances[0]} to {tolerances[-1]}" if len(tolerances) > 1 else tolerances[0]
    steps = records[0].library_steps
    compared = f"{steps} steps" if steps else "rounds"

    sentences = [INTRODUCTION.format(tolerance=tolerance)]
    if rates.is_from_library(records):
        sentences += [rates.where_measured(records), FROM_THE_LIBRARY.format(compared)]
    else:
        sentences.append(FROM_RECURSIONS.format(compared))
    return " ".join(sentences)


def _row(row: Sequence[ExponentRecord], classes: Sequence[str]) -> Markup:
    reasons = (element("small", reason) for reason in rates.reasons(row))
    name = element("th", rates.method_label(row), *reasons, scope="row")

    cells = rates.by_losses(row)
    exponents = (_cell(cells.get(losses, [])) for losses in classes)
    texts = badge(rates.row_verdict(row)), *exponents, rates.bound_text(row)
    data = (element("td", text) for text in texts)
    return element("tr", name, *data, id=_anchor(row_name(row[0].method)))


def _anchor(method: str) -> str:
    return f"rate/{quote(method, errors='backslashreplace')}"


def theorems_of(method: str, records: Sequence[ExponentRecord]) -> Markup:
    """Return a paragraph that leads from a variant to its row in the table of rates."""
    theorems = dict.fromkeys(one.theorem for one in records if row_name(one.method) == method)
    opening = "In the table of rates, this method is "
    command = element("code", f"python -m mpiddl theory show {shlex.quote(method)}")
    if not theorems:  # the run has not measured it
        return element("p", opening, method, ". For its theorems, run ", command)
    link = element("a", method, href=f"#{_anchor(method)}")
    return element("p", opening, link, f", with the theorems {', '.join(theorems)}. See ", command)


def _cell(cell: Sequence[ExponentRecord]) -> Markup:
    """Return the name of a cell's theorem above the measured powers of each term."""
    terms = dict.fromkeys(record.term for record in cell)
    lines = (element("small", f"{term}: {rates.term_text(cell, term)}") for term in terms)
    return join([cell[0].theorem if cell else None, *lines])
