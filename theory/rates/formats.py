"""The theorems' rates for a terminal, and as Markdown, LaTeX and JSON.

`table.rows` decides what the table says, and this module only lays it out. Each function in
`FORMATS` takes those rows and, optionally, the exponents that `theory verify` measured. The three
formats for reading share `_lines`, which turns the rows into cells of text. With `tex`, a formula
is written in LaTeX, and otherwise in plain text.
"""

import json
import re
from collections.abc import Callable, Sequence
from itertools import groupby
from pathlib import Path
from typing import NamedTuple

import sympy as sp
from rich.box import HORIZONTALS
from rich.console import Console
from rich.table import Table

from theory.common.errors import InputError
from theory.common.latex import escape, latex
from theory.rates.orders import ExponentialTerm, at_unit_scales
from theory.rates.table import RateResult, RateRow
from theory.symbols import T

TITLE = "Convergence rates by architecture, synchronization and compression"
LEGEND = (
    "The layout follows the taxonomy of the survey arXiv:2003.06307. The entries are derived from "
    "this package's theorems and are not a quotation of the survey's table.",
    "open: the catalogue has no theorem for the cell; the literature may have one. Under SSP and "
    "ASP, gossip mixes stale models, and all-reduce is pipelined (SSP) or partial (ASP).",
    "Rates are at the tuned step size. They bound the squared distance (strongly convex), the mean "
    "optimality gap (convex) or the mean squared gradient norm (non-convex). O hides L, mu and the "
    "initial error; a tilde also hides logarithms. An entry without O is the untuned bound.",
    "An entry marked as a weighted gap bounds the optimality gap of a strongly convex loss, as a "
    "mean that weights the last steps most. It holds for every T and shows mu, in units of L. "
    "Theta hides a constant factor.",
    "n workers; T steps per worker; H local steps; tau largest delay; s staleness threshold; p "
    "spectral gap, 1 - lam; mom momentum; L smoothness; mu strong convexity; sigma noise; zeta "
    "heterogeneity; G gradient size; sigma2 and G2 their squares. Quantization is unbiased, with "
    "the relative variance omega and q = 1 + omega. Sparsification and biased quantization are "
    "delta-contractions with error compensation; top-k keeps the share delta. CHOCO uses the "
    "consensus step size p delta / 16.",
    "Constants from the arrival order: pi1, pi2 and pimax are the mean, mean square and largest "
    "weight of a gradient; Rw how many rounds of gradients a model lacks; Cw for how many rounds a "
    "gradient stays missing; Dw and Mw how uneven the workers' turns are. All weights are 1 in "
    "AD-PSGD, on servers and under all-reduce. In the last two, s bounds the other constants.",
    "Entries are grouped by what they assume: any data (zeta is the heterogeneity at the optimum), "
    "similar data (zeta bounds it everywhere), gradients bounded by G, IID data, or the last two. "
    "Compare rates only within a group, and as upper bounds. Not tight in s: the factor s in the "
    "leading term comes from the proof; on a quadratic with small steps, the noise floor does not "
    "depend on the staleness.",
    "Linear speed-up after: the order of T from which the largest term is that of BSP without "
    "compression, for sigma, zeta and G of order 1. If it stays larger, the entry says how many "
    "times more steps the bound needs. On a server, tau is at least n - 1. The other symbols must "
    "stay bounded as T grows, which ASP does not ensure for s, Dw and Mw.",
    "Bytes are totals over all workers, per round (H steps of local SGD): B for a full vector, C "
    "for a compressed one, k neighbours. A server replies uncompressed; all-reduce gathers "
    "compressed messages.",
)
HEADING = "\n[{}] {}, {}, compression: {}; bytes: {}"  # takes COMBINATION_HEADER's cells
COMBINATION_HEADER = (
    "assumes",
    "architecture",
    "synchronization",
    "compression",
    "bytes per round",
)
RESULT_HEADER = ("objective", "rate", "linear speed-up after", "theorem")
EXPONENTS_TITLE = "Measured exponents at the tuned step size"
EXPONENT_HEADER = ("theorem", "in", "predicted", "bound on the grid", "measured", "verified")
NO_EXPONENTS = "The report has no exponents; verify measures them unless --quick is given."
PIPE_WIDTH = 150  # columns, if the output is not a terminal

LETTERS = {
    "delta": "δ",
    "tau": "τ",
    "mu": "μ",
    "mom": "β",
    "Theta": "Θ",
    "gc": "\N{GREEK SMALL LETTER ALPHA}",
    "pi1": "π₁",
    "pi2": "π₂",
    "pimax": "πmax",
    "Rw": "R",
    "Cw": "C",
    "Dw": "D",
    "Mw": "M",
    "deltaS": "δₛ",
}
SUPERSCRIPTS = str.maketrans("0123456789", "⁰¹²³⁴⁵⁶⁷⁸⁹")
ROOT_PLACEHOLDER = "zzz"  # a symbol that SymPy prints after all others


class _Line(NamedTuple):
    """One printed result: the cells under COMBINATION_HEADER, then those under RESULT_HEADER."""

    assumptions: str
    architecture: str
    synchronization: str
    compression: str
    traffic: str
    objective: str
    rate: str
    speedup_after: str = ""
    theorem: str = ""


class MeasuredExponent(NamedTuple):
    """An exponent from the report of `verify`: asymptotic, of the bound on the grid, and fitted."""

    theorem: str
    axis: str
    predicted: float
    on_grid: float
    value: float
    low: float
    high: float
    verified: bool

    def cells(self) -> list[str]:
        """Return the row under EXPONENT_HEADER."""
        fitted = f"{self.value:z.2f} [{self.low:z.2f}, {self.high:z.2f}]"
        expected = (f"{self.predicted:g}", f"{self.on_grid:z.2f}")
        return [self.theorem, self.axis, *expected, fitted, "holds" if self.verified else "FAILS"]


Exponents = Sequence[MeasuredExponent] | None  # None if no report was given


def read_exponents(path: Path) -> list[MeasuredExponent]:
    """Read the exponents that `python -m mpiddl theory verify --json` wrote."""
    exponents = []
    try:
        for report in json.loads(path.read_bytes()):
            for slope in report["slopes"] or ():
                measured = slope["measured"]
                exponent = MeasuredExponent(
                    theorem=str(report["name"]),
                    axis=str(slope["axis"]),
                    predicted=float(slope["rate"]),
                    on_grid=float(slope["expected"]),
                    value=float(measured["value"]),
                    low=float(measured["low"]),
                    high=float(measured["high"]),
                    verified=bool(report["ok"]),
                )
                exponents.append(exponent)
    except (OSError, ValueError, KeyError, TypeError) as error:
        cause = error.strerror if isinstance(error, OSError) else "not a report of verify"
        remedy = "Write one with: python -m mpiddl theory verify --json FILE"
        raise InputError(f"cannot read {str(path)!r} ({cause}). {remedy}") from error

    return exponents


def _monomial(monomial: sp.Expr, tex: bool) -> str:
    """Format a monomial with its fractional powers under one root: (H*zeta/T)^(2/3)."""
    show = latex if tex else lambda expression: str(expression).replace("**", "^")
    powers = {base: sp.sympify(power) for base, power in monomial.as_powers_dict().items()}
    roots = {
        base: power for base, power in powers.items() if power.is_Rational and not power.is_Integer
    }
    if not roots:
        return show(monomial)

    # Take out the fractional powers' common factor. If all are negative, the root is a divisor.
    outer_power = sp.gcd(list(map(abs, roots.values())))
    sign = -1 if max(roots.values()) < 0 else 1
    radicand = show(
        sp.Mul(*(base ** (sign * power / outer_power) for base, power in roots.items()))
    )
    if outer_power == sp.S.Half:
        root = rf"\sqrt{{{radicand}}}" if tex else f"sqrt({radicand})"
    elif radicand.isalpha() and not tex:
        root = f"{radicand}^({outer_power})"
    else:
        root = (
            rf"\left({radicand}\right)^{{{outer_power}}}"
            if tex
            else f"({radicand})^({outer_power})"
        )

    # SymPy would distribute the power again, so a symbol takes the root's place while it prints.
    rest = sp.Mul(*(base**power for base, power in powers.items() if base not in roots))
    return show(rest * sp.Symbol(ROOT_PLACEHOLDER) ** sign).replace(ROOT_PLACEHOLDER, root)


def format_terms(terms: Sequence[sp.Expr], tex: bool) -> str:
    """Format a sum of monomials."""
    return " + ".join(_monomial(term, tex) for term in terms)


def typeset_name(name: str) -> str:
    """Return the letter of a symbol in a typeset rate."""
    return LETTERS.get(name, name)


def typeset_terms(terms: Sequence[sp.Expr]) -> str:
    """Format a sum of monomials in plain text, as a paper does: 1/√(nT) + (H/T)^(2/3)."""
    return _typeset(format_terms(terms, tex=False))


def typeset_order(result: RateResult) -> str:
    """Format all terms of a tuned rate as a paper does, for noise and gradients of size 1."""
    powers = format_terms(at_unit_scales(result.rate), tex=False)
    decays = result.exponential.parts if result.exponential else []
    return _typeset(" + ".join([powers, *(_decay(term, tex=False) for term in decays)]))


def _decay(term: ExponentialTerm, tex: bool) -> str:
    """Format an exponential term."""
    factor, steps = term
    speed = _monomial(T / sp.factor_terms(steps), tex)
    decay = rf"e^{{-\Theta({speed})}}" if tex else f"exp(-Theta({speed}))"
    if factor.is_Add:
        return f"({_monomial(factor, tex)}){' ' if tex else '*'}{decay}"
    return _monomial(factor * sp.Symbol(ROOT_PLACEHOLDER), tex).replace(ROOT_PLACEHOLDER, decay)


def _exponential_terms(result: RateResult) -> list[str]:
    """Return the exponential term of `result`, if it has one, with c for the constant in exp."""
    if result.exponential is None:
        return []
    factor, steps = result.exponential
    return [str(factor * sp.exp(-sp.Symbol("c") * T / steps))]


def _typeset(text: str) -> str:
    text = re.sub(r"(\w+)\^\(-(\d+)\)", r"1/\1^\2", text)
    text = re.sub(r"\w+", lambda name: typeset_name(name[0]), text)
    text = re.sub(r"\^(\d+)", lambda power: power[1].translate(SUPERSCRIPTS), text)
    text = re.sub(r"\b(T\w*)\*(n\w*)", r"\2*\1", text)  # n before T, each with its power
    return text.replace("sqrt", "√").replace("*exp", " exp").replace("*", "")


def format_rate(result: RateResult, tex: bool) -> str:
    """Format a rate as O(...), with a tilde if that hides logarithms; an untuned one has no O."""
    terms = format_terms(result.rate, tex)
    if result.exponential:
        terms += f" + {_decay(result.exponential, tex)}"
    if not result.tuned:
        return terms
    if tex:
        return (r"\tilde O" if result.logarithmic else "O") + rf"\bigl({terms}\bigr)"
    return f"{'O~' if result.logarithmic else 'O'}({terms})"


def format_speedup(result: RateResult, show: Callable[[Sequence[sp.Expr]], str]) -> str:
    """Return the steps before linear speed-up, or how far the rate stays behind synchronous SGD."""
    if result.slowdown:
        return f"never: {show([result.slowdown])} times the steps"
    return show(result.speedup_after) if result.speedup_after else "never"


def _theorem_cell(result: RateResult) -> str:
    """Return "name (remarks); also other names"."""
    cell = result.theorem
    if result.remarks:
        cell += f" ({', '.join(result.remarks)})"
    if result.other_theorems:
        cell += f"; also {', '.join(result.other_theorems)}"
    return cell


def _lines(
    rows: Sequence[RateRow], tex: bool, escape_text: Callable[[str], str] = str
) -> list[_Line]:
    """Return a line for each result and each open cell, grouped by assumptions."""
    formula = "${}$".format if tex else "{}".format
    lines = []
    for row in rows:
        # The cells that all lines of this row share.
        architecture, synchronization, compression, momentum = row.combination
        if momentum:
            synchronization += " + momentum"
        traffic = " / ".join(formula(_monomial(size, tex)) for size in row.traffic.values())
        combination = architecture, synchronization, compression, traffic

        for objective, results in (("convex", row.convex), ("non-convex", row.nonconvex)):
            if not results:
                lines.append(_Line("no theorem", *combination, objective, rate="open"))
            for result in results:
                line = _Line(
                    result.assumptions,
                    *combination,
                    objective=result.objective,
                    rate=formula(format_rate(result, tex)),
                    speedup_after=format_speedup(result, lambda x: formula(format_terms(x, tex))),
                    theorem=escape_text(_theorem_cell(result)),
                )
                lines.append(line)

    return sorted(lines, key=lambda line: line.assumptions.lower())


def _grid(lines: Sequence[Sequence[str]]) -> Table:
    """Return results in columns whose widths do not depend on the contents."""
    grid = Table(box=None, show_header=False, expand=True)
    grid.add_column(width=15)  # the objective
    for ratio in (9, 4, 7):  # the rate, the speed-up and the theorem share the rest
        grid.add_column(overflow="fold", ratio=ratio)
    for line in lines:
        grid.add_row(*line)
    return grid


def terminal(rows: Sequence[RateRow], exponents: Exponents) -> str:
    """Fit the table to the terminal, with each combination as a heading above its results."""
    console = Console(markup=False, emoji=False, highlight=False)
    if not console.is_terminal:
        console.width = PIPE_WIDTH

    with console.capture() as captured:
        console.print(TITLE, "", _grid([RESULT_HEADER]), sep="\n", style="bold")
        for heading, lines in groupby(_lines(rows, tex=False), lambda line: HEADING.format(*line)):
            console.print(heading, style="bold")
            console.print(_grid([line[len(COMBINATION_HEADER) :] for line in lines]))
        console.print("", *LEGEND, sep="\n")

        if exponents is not None:
            measured = Table(*EXPONENT_HEADER, title=EXPONENTS_TITLE, box=HORIZONTALS, padding=0)
            for name in ("theorem", "measured"):
                measured.columns[EXPONENT_HEADER.index(name)].no_wrap = True
            for exponent in exponents:
                measured.add_row(*exponent.cells())
            console.print("", measured if exponents else NO_EXPONENTS, sep="\n")

    return "\n".join(line.rstrip() for line in captured.get().splitlines())


def pipe_table(header: Sequence[str], *body: Sequence[str]) -> str:
    """Return a table in Markdown."""
    rule = ["---"] * len(header)
    return "\n".join(f"| {' | '.join(cells)} |" for cells in (header, rule, *body))


def markdown(rows: Sequence[RateRow], exponents: Exponents) -> str:
    """Return pipe tables with formulas between dollar signs."""
    body = _lines(rows, tex=True, escape_text=lambda text: text.replace("*", r"\*"))
    legend = "\n".join(f"- {paragraph}" for paragraph in LEGEND)
    parts = [pipe_table(COMBINATION_HEADER + RESULT_HEADER, *body), legend]

    if exponents is not None:
        measured = pipe_table(EXPONENT_HEADER, *(exponent.cells() for exponent in exponents))
        parts += [f"{EXPONENTS_TITLE}:", measured if exponents else NO_EXPONENTS]
    return "\n\n".join(parts)


def as_latex(rows: Sequence[RateRow], exponents: Exponents) -> str:
    """Return longtable environments for a landscape page."""

    def table(columns: str, heads: Sequence[str], body: Sequence[Sequence[str]]) -> str:
        head, *lines = (" & ".join(cells) + r" \\" for cells in (heads, *body))
        begin = rf"\begin{{longtable}}{{{columns}}}"
        end = r"\end{longtable}"
        return "\n".join([begin, r"\hline", head, r"\hline\endhead", *lines, r"\hline", end])

    widths = (0.06, 0.07, 0.07, 0.07, 0.08, 0.06, 0.21, 0.09, 0.13)  # of a _Line's fields
    columns = "".join(rf"p{{{width}\linewidth}}" for width in widths)
    body = _lines(rows, tex=True, escape_text=escape)
    parts = [table(columns, COMBINATION_HEADER + RESULT_HEADER, body), *map(escape, LEGEND)]

    if exponents is not None:
        cells = [[*map(escape, exponent.cells())] for exponent in exponents]
        measured = table("llrrrl", EXPONENT_HEADER, cells)
        parts += [f"{EXPONENTS_TITLE}:", measured if exponents else NO_EXPONENTS]

    header = r"% Needs \usepackage{amsmath,longtable} and a landscape page."
    return "\n\n".join([header, r"{\scriptsize", *parts, "}"])


def as_json(rows: Sequence[RateRow], exponents: Exponents) -> str:
    """Return the rows, the legend and any exponents; a cell is a list of results, or "open".

    A cell has one result for each objective, so further ones have a list of their own.
    """

    def record(result: RateResult) -> dict[str, object]:
        transient = result.speedup_after
        return {
            "theorem": result.theorem,
            "objective": result.objective,
            "rate": format_rate(result, tex=False),
            "terms": [*map(str, result.rate), *_exponential_terms(result)],
            "linear_speedup_after": transient and format_terms(transient, tex=False),
            "slowdown": result.slowdown and format_terms([result.slowdown], tex=False),
            "assumptions": result.assumptions,
            "remarks": result.remarks,
            "other_theorems": result.other_theorems,
        }

    records = [
        {
            **row.combination._asdict(),
            "bytes_per_round": {name: str(value) for name, value in row.traffic.items()},
            "convex": [record(x) for x in row.convex if not x.is_further] or "open",
            "further_convex": [record(x) for x in row.convex if x.is_further],
            "nonconvex": list(map(record, row.nonconvex)) or "open",
        }
        for row in rows
    ]
    document: dict[str, object] = {"rows": records, "legend": LEGEND}
    if exponents is not None:
        document["exponents"] = [exponent._asdict() for exponent in exponents]

    # NaN and infinity are not valid JSON. Reading the text back turns them into strings.
    return json.dumps(json.loads(json.dumps(document), parse_constant=str), indent=1)


FORMATS = {"terminal": terminal, "markdown": markdown, "latex": as_latex, "json": as_json}
