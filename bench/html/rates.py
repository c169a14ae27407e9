"""The report's section on the table of rates: its table, and one picture of all its rows."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

import numpy as np

from bench.html.markup import Markup, element, intro, join
from bench.html.pictures import RC_PARAMS, embed, placeholder
from bench.html.tables import badge, data_table, scrollable
from bench.output import rates
from bench.output.row_names import row_name
from bench.output.schema import ExponentRecord, by_method

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.figure import Figure

INTRODUCTION = (
    "How the mean squared gradient scales with the steps T, the workers n and a method's own "
    "variables, on a hard nonconvex function and at the best measured step size. Below each "
    "term of the proved rate stands the measured power of each letter. It must be within "
    "{tolerance} of the proved power, in brackets. The leading term is "
    "measured with gradient noise, and the term that a method adds with exact gradients. Terms "
    "that fall faster are not measured. The exponents come from each method's NumPy recursion, "
    "which the library must equal in the first {compared}. Compressors are random-k."
)
SAMPLING_ERROR = "A bound is on the expectation, so a run may exceed it by its sampling error."
HEADERS = ("method", "verdict", "leading term", "added term", "run/bound")
TERM_COLOURS = {"leading": "blue", "added": "orange"}
PANELS_PER_ROW = 6
PANEL_WIDTH = 1.8  # inches
PANEL_HEIGHT = 1.9
LEGEND_MARGIN = 6  # the factor by which the shared axis extends below the least error
CAPTION = "Dots: the NumPy recursion. Lines: the theorem's slope, through the middle of the dots."


def section(records: Sequence[ExponentRecord], with_plots: bool) -> Markup:
    """Return the explanation, the picture and the table."""
    headers = (element("th", name, scope="col") for name in HEADERS)
    body = []
    rows = by_method(records).values()
    for row in rows:
        notes = (element("small", text) for text in (row[0].theorem, *rates.reasons(row)))
        cells = [element("th", rates.method_label(row), *notes, scope="row")]
        terms = (_term(row, term) for term in rates.TERMS)
        texts = badge(rates.row_verdict(row)), *terms, rates.bound_text(row)
        cells += [element("td", text) for text in texts]
        body.append(element("tr", *cells))
    table = data_table("Measured exponents", headers, body, "variants")

    steps = records[0].library_steps
    introduction = INTRODUCTION.format(
        tolerance=records[0].tolerance, compared=f"{steps} steps" if steps else "rounds"
    )
    parts = [intro(introduction), scrollable(table, "table of rates")]
    parts += [element("p", caveat) for caveat in rates.caveats([*rows])]
    parts.append(element("p", rates.variables_legend(records)))
    parts.append(element("p", f"{rates.bound_legend(records)}. {SAMPLING_ERROR}"))
    if with_plots:
        from matplotlib import rc_context

        with rc_context(RC_PARAMS):
            picture = draw(rates.without_repeats(records), colour=placeholder)
            alt = f"The error of each method against its steps. {CAPTION}"
            parts.insert(1, embed(picture, alt))
    return join(parts)


def _term(row: Sequence[ExponentRecord], term: str) -> Markup:
    """Return the formula of a term above its measured powers."""
    # Files without `library_steps` omit some variables, so they give no whole formula.
    formula = rates.term_formula(row, term) if row[0].library_steps else None
    return join([formula, element("small", rates.term_text(row, term))])


def draw(records: Sequence[ExponentRecord], colour: Callable[[str], str]) -> Figure:
    """Return a panel for each method. `colour` maps the report's names of colours to values."""
    from matplotlib.figure import Figure

    rows = by_method(records)
    panel_rows = -(-len(rows) // PANELS_PER_ROW)
    height = PANEL_HEIGHT * panel_rows + 0.5  # with room for the labels below
    figure = Figure(figsize=(PANEL_WIDTH * PANELS_PER_ROW, height), facecolor=colour("paper"))
    figure.subplots_adjust(
        left=0.07, right=0.99, bottom=0.6 / height, top=1 - 0.25 / height, wspace=0.08, hspace=0.3
    )

    first = None
    for number, (method, row) in enumerate(rows.items(), 1):
        axes = figure.add_subplot(panel_rows, PANELS_PER_ROW, number, sharex=first, sharey=first)
        first = first or axes
        title = row_name(method)
        axes.set_title(title, loc="left", fontsize=9, fontweight="bold", color=colour("ink"))
        _draw_method(axes, row, colour)
        axes.label_outer()
    axes.set_ylim(bottom=axes.get_ylim()[0] / LEGEND_MARGIN)

    figure.supxlabel(f"Steps T, on log-log axes. {CAPTION}", fontsize=9, color=colour("ink"))
    figure.supylabel("mean squared gradient", x=0.005, fontsize=9, color=colour("ink"))
    return figure


def _draw_method(axes: Axes, row: Sequence[ExponentRecord], colour: Callable[[str], str]) -> None:
    """Draw the error of each measured term against T, beside the predicted slope."""
    for record in row:
        if record.variable != "T" or record.measured is None:
            continue
        steps = np.array(record.values, dtype=float)
        errors = np.array(record.errors, dtype=float)
        slope = steps**record.predicted
        predicted = slope * np.exp(np.log(errors / slope).mean())

        term_colour = colour(TERM_COLOURS.get(record.term, "ink"))
        label = f"{record.term}: {rates.exponent_text(record)}"
        axes.plot(steps, predicted, color=term_colour, linewidth=1)
        axes.plot(steps, errors, "o", color=term_colour, markersize=3.5, label=label)

    axes.set(xscale="log", yscale="log", facecolor="none")
    axes.set_xticks([512, 2048], ["512", "2048"])
    axes.yaxis.set_major_formatter("{x:g}")
    axes.minorticks_off()
    axes.tick_params(colors=colour("muted"), labelsize=8)
    axes.spines[["top", "right"]].set_visible(False)
    axes.spines[["left", "bottom"]].set_edgecolor(colour("muted"))
    axes.grid(color=colour("rule"), linewidth=0.5)
    if axes.lines:
        axes.legend(
            loc="lower left",
            frameon=False,
            fontsize=8,
            labelcolor="linecolor",
            markerscale=0,
            handlelength=0,
            borderaxespad=0,
        )
