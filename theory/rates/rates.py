"""`theory rates`: the table of the 17 methods, as one table for each class of losses."""

import json
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import product

import sympy as sp
from rich.console import Console
from rich.table import Table

from theory.rates import formats
from theory.rates.cells import needs_fixed_lead, order_of_cell
from theory.rates.methods import LOSSES, MEANINGS, TABLE_OF_RATES
from theory.rates.table import RateResult
from theory.rates.typeset import latex_terms

WIDTH = 100  # columns, at most
TITLE = "The table of rates: the order of the error after T steps on each of n workers"
NOTES = (
    "The error is the mean squared gradient on a smooth nonconvex loss, the mean optimality gap on "
    "a convex one, and a weighted mean of that on a strongly convex one. Orders are upper bounds "
    "at a tuned step size, derived in this package. They hide the smoothness L, the initial error, "
    "the noise and the data's differences, and on strongly convex losses logarithms. {Theta} hides "
    "a constant factor. Compressed gossip has the consensus step size {p} {delta} / 16.",
    "Data: the workers' gradients differ by a bounded amount at every model (similar), need such a "
    "bound at most at the optimum (any), or do not differ (IID). Compare orders on the same data.",
    "Linear speed-up: from this order of T on, the largest term is that of synchronous SGD, so n "
    "workers need n times fewer steps. If it stays larger, the cell says by what factor in steps.",
    "* Proved only while no worker leads by more than a fixed number of steps. The method has no "
    "such limit, so s and K can grow with T. In stale gossip, so can the convex K.",
    'To see the theorems of a row, run: python -m mpiddl theory show "Local SGD"',
)
# It opens with no brace, since beamer would take that for the frame's subtitle.
BEGIN_TABLE = r"""\begingroup\tiny\setlength{\tabcolsep}{3pt}\noindent
\begin{tabular}{@{}l>{\raggedright}p{0.4\linewidth}ll@{}}"""

ShowTerms = Callable[[Sequence[sp.Expr]], str]


def _lines(
    losses: str, show_order: Callable[[RateResult], str], show_terms: ShowTerms
) -> Iterator[Sequence[str]]:
    """Yield the header of the table for one class of losses, and the cells of each method."""
    yield losses.capitalize(), "order", "data", "linear speed-up after"
    for name in TABLE_OF_RATES:
        rate = order_of_cell(name, losses)
        label = f"{name}*" if needs_fixed_lead(name, losses) else name
        data = rate.assumptions.removesuffix(" data")
        yield label, show_order(rate), data, formats.format_speedup(rate, show_terms)


def _legend(show_terms: ShowTerms) -> list[str]:
    letters = {name: show_terms([sp.Symbol(name)]) for name in (*MEANINGS, "Theta")}
    meanings = "; ".join(f"{letters[name]}: {meaning}" for name, meaning in MEANINGS.items())
    notes = [note.format(**letters) for note in NOTES]
    return [f"n: workers; T: steps of each worker; {meanings}.", *notes]


def _plain_order(rate: RateResult) -> str:
    """Return an order in which a line can break only between two terms."""
    return formats.typeset_order(rate).replace(" exp", "·exp").replace("+·", "+ ")


def _latex_order(rate: RateResult) -> str:
    return "${}$".format(" + ".join(latex_terms(rate)).replace(r"\dfrac", r"\frac"))


def _latex_sum(terms: Sequence[sp.Expr]) -> str:
    return f"${formats.format_terms(terms, tex=True)}$"


_latex_lines = partial(_lines, show_order=_latex_order, show_terms=_latex_sum)


def terminal() -> str:
    """Return the tables and the legend in plain text; only long orders take two lines."""
    console = Console(markup=False, emoji=False, highlight=False)
    console.width = min(console.width, WIDTH) if console.is_terminal else WIDTH
    with console.capture() as captured:
        console.print(TITLE, style="bold")
        for losses in LOSSES:
            header, *body = _lines(losses, _plain_order, formats.typeset_terms)
            table = Table(*header, box=None, pad_edge=False)
            for column in table.columns:
                column.overflow = "fold"
            for cells in body:
                table.add_row(*cells)
            console.print("", table, sep="\n")
        console.print("", *_legend(formats.typeset_terms), sep="\n")
    return "\n".join(line.rstrip() for line in captured.get().splitlines())


def markdown() -> str:
    """Return pipe tables with formulas between dollar signs."""
    tables = [formats.pipe_table(*_latex_lines(losses)) for losses in LOSSES]
    legend = "\n".join(f"- {paragraph}" for paragraph in _legend(_latex_sum))
    return "\n\n".join([*tables, legend]).replace("*", r"\*")


def as_latex() -> str:
    """Return a tabular for each class of losses, each of which fits on a slide."""
    parts = [r"% Needs \usepackage{amsmath,array}. Each table fits on a slide of beamer."]
    for losses in LOSSES:
        head, *body = (" & ".join(cells) + r" \\[2pt]" for cells in _latex_lines(losses))
        parts.append("\n".join([BEGIN_TABLE, head, r"\hline", *body, r"\end{tabular}\endgroup"]))
    return "\n\n".join([*parts, *_legend(_latex_sum)])


def as_json() -> str:
    """Return a record for each cell, and the legend. Speed-ups are as in `theory table`."""
    show = partial(formats.format_terms, tex=False)
    cells = []
    for name, losses in product(TABLE_OF_RATES, LOSSES):
        rate = order_of_cell(name, losses)
        cell = {
            "method": name,
            "losses": losses,
            "theorem": rate.theorem,
            "rate": formats.format_rate(rate, tex=False),
            "assumptions": rate.assumptions,
            "linear_speedup_after": rate.speedup_after and show(rate.speedup_after),
            "slowdown": rate.slowdown and show([rate.slowdown]),
            "needs_fixed_lead": needs_fixed_lead(name, losses),
        }
        cells.append(cell)
    scales = "Here a rate also shows the noise sigma and the data's differences zeta."
    return json.dumps({"cells": cells, "legend": [*_legend(show), scales]}, indent=1)


FORMATS = {"terminal": terminal, "markdown": markdown, "latex": as_latex, "json": as_json}
