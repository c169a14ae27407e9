"""The table of `make verify-theory`: the theorems by family, with their rates and verdicts.

No theorem is listed by name. Its family and its rate follow from its assumptions and its bound.
"""

import textwrap
from collections.abc import Mapping, Sequence
from itertools import groupby
from typing import NamedTuple

from bench.output.console import DEFAULT_WIDTH
from theory.rates.formats import typeset_name, typeset_terms
from theory.rates.orders import at_unit_scales
from theory.rates.table import gossip_convention, has_exact_gradients, rate_of
from theory.statement import Assumption
from theory.symbols import lam, omega
from theory.theorem import Theorem
from theory.verify.report import format_ratio

HOLDS = "HOLDS"
FAILS = "FAILS"
UNDECIDED = "UNDECIDED"
VERDICTS = {
    HOLDS: "if every check of this theorem passed.",
    FAILS: "if one of its checks failed; the reasons are at the end.",
    UNDECIDED: "if the MPI job did not finish, or a lemma that it may need failed.",
}

MECHANISMS = ("local steps", "gossip", "compression", "staleness")
STALENESS = {
    Assumption.DELAYS,
    Assumption.BOUNDED_DELAY,
    Assumption.BOUNDED_STALENESS,
    Assumption.STALE_VIEWS,
    Assumption.LEAD,
    Assumption.ONE_IN_FLIGHT,
    Assumption.GRADIENT_WEIGHTS,
}

ERROR_OF_QUANTITY = {
    "GRADSQ": "gradient",
    "GAP": "loss",
    "LAST_GAP": "loss",
    "WEIGHTED_GAP": "weighted",
    "DIST": "distance",
}
ERRORS = {
    "gradient": "the squared gradient norm, averaged over the steps; the loss may be nonconvex",
    "loss": "how far a convex loss is above its minimum",
    "weighted": "how far a strongly convex loss is above its minimum, mostly in the last steps",
    "distance": "the final squared distance from the minimizer of a strongly convex loss",
    "other": "a quantity of its own, such as another norm of the gradient",
}
# Why a theorem about one of these quantities has no rate.
WITHOUT_RATE = {"CONSENSUS": "gossip without gradients", "GROWTH": "a condition for stability"}

DATA_OF_ASSUMPTION = {
    Assumption.IDENTICAL_OBJECTIVES: "IID",
    Assumption.UNIFORM_SAMPLES: "IID",
    Assumption.STALE_VIEWS: "IID",  # its recursion has one objective
    Assumption.HETEROGENEITY: "similar",
    Assumption.EACH_HETEROGENEITY: "similar",
    Assumption.SECOND_MOMENT: "bounded",
    Assumption.EACH_SECOND_MOMENT: "bounded",
}
DATA = {
    "any": "the workers' data may differ in any way",
    "similar": "the workers' gradients differ by a bounded amount",
    "IID": "all workers draw from the same data",
    "bounded": "the gradients have a bounded mean square",
}

SYMBOLS = {
    "T": "steps of each worker",
    "n": "workers",
    "H": "local steps between two communications",
    "p": "spectral gap of the gossip graph: 1 if complete, near 0 if poorly connected",
    "m": "log₂ n, the rounds of gossip with peers 1, 2, 4, ... apart that give the exact mean",
    "gc": "strength with which EASGD pulls a worker to the central model",
    "delta": "share that a compressor keeps; for top-k, the fraction of the entries",
    "deltaS": "that share, for the compressor of a server's replies",
    "q": "factor by which an unbiased compressor raises a vector's mean square",
    "tau": "largest delay of a gradient, in updates of the model; a server makes n per step",
    "s": "largest number of steps by which one worker may lead another",
    "mom": "momentum",
    "mu": "strong convexity: the least curvature of the loss, divided by the largest",
    "pi1": "stale gossip can count a gradient more or less than once; this is the mean count",
    "pi2": "mean square of those counts",
    "pimax": "largest of those counts",
    "Rw": "largest number of gradients that a worker's model still lacks, divided by n",
    "Cw": "most steps of each worker for which a gradient stays missing from their models",
    "Dw": "largest spread of the workers' step counts, as a mean absolute deviation",
    "Mw": "that spread as a standard deviation",
}
RATE_WIDTH = 36  # columns that the other cells leave of DEFAULT_WIDTH
LEGEND_INDENT = 9  # the longest name of a column, and a gap


class Statement(NamedTuple):
    """What a theorem says, as the cells of its row; `symbols` are those of its rate."""

    name: str
    mechanisms: tuple[str, ...]
    error: str
    data: tuple[str, ...]
    rate: str
    symbols: frozenset[str]


class Finding(NamedTuple):
    """What the checks of a theorem found: the largest error / bound, if any, and the verdict."""

    ratio: float | None
    verdict: str


def statement_of(theorem: Theorem) -> Statement:
    """Return the cells that depend on no check."""
    data = [text for key, text in DATA_OF_ASSUMPTION.items() if key in theorem.assumes]
    rate, symbols = _rate(theorem)
    return Statement(
        name=theorem.name,
        mechanisms=_mechanisms(theorem),
        error=ERROR_OF_QUANTITY.get(theorem.measure.quantity, "other"),
        data=tuple(dict.fromkeys(data)) or ("any",),
        rate=rate,
        symbols=symbols,
    )


def _mechanisms(theorem: Theorem) -> tuple[str, ...]:
    """Return the ways in which a theorem's algorithm departs from synchronous SGD."""
    fields = theorem.setting.trial_fields if theorem.setting else {}
    is_used = {
        "local steps": "H" in theorem.symbol_names,
        "gossip": "topology" in fields,
        "compression": "compressor" in fields,
        "staleness": "tau" in theorem.symbol_names or bool(theorem.assumes & STALENESS),
    }
    return tuple(name for name in MECHANISMS if is_used[name])


def _rate(theorem: Theorem) -> tuple[str, frozenset[str]]:
    """Return the rate and the names of its symbols, or the reason why there is none."""
    if reason := WITHOUT_RATE.get(theorem.measure.quantity):
        return f"- ({reason})", frozenset()
    result = rate_of(theorem, {})
    if not result.tuned:
        return "- (bound for a given step size)", frozenset()

    terms = at_unit_scales(result.rate)
    text = typeset_terms(terms)
    symbols = {symbol.name for term in terms for symbol in term.free_symbols}

    # Without these restrictions, a rate would look better than its neighbours'.
    if has_exact_gradients(theorem):
        text += " without gradient noise"
    if variance := gossip_convention(theorem).get(omega):
        text += f" if q ≤ 1 + p/{((1 - lam) / variance).cancel()}"
        symbols.add("q")
    return text, frozenset(symbols)


def table_lines(statements: Sequence[Statement], findings: Mapping[str, Finding]) -> list[str]:
    """Return the table, with the families of fewer mechanisms first."""
    name_width = max(len("theorem"), *(len(statement.name) for statement in statements))

    def line(name: str, error: str, data: str, rate: str, ratio: str, verdict: str) -> str:
        cells = f"  {name:{name_width}}  {error:8}  {data:11}  {rate:{RATE_WIDTH}}"
        return f"{cells}{ratio:>5}  {verdict}".rstrip()

    lines = [line("theorem", "error", "data", "rate", "ratio", "verdict")]
    ordered = sorted(statements, key=_position)
    for mechanisms, family in groupby(ordered, key=lambda statement: statement.mechanisms):
        lines.append(" + ".join(mechanisms).capitalize() or "Synchronous")
        for statement in family:
            ratio, verdict = findings[statement.name]
            rate, *continued = _wrap_rate(statement.rate)
            cells = statement.name, statement.error, "+".join(statement.data), rate
            lines.append(line(*cells, format_ratio(ratio), verdict))
            lines += [line("", "", "", part, "", "") for part in continued]
    return lines


def _position(statement: Statement) -> tuple[int, list[int], int, str]:
    """Return the sort key of a row: its family, its kind of error and its name."""
    family = [MECHANISMS.index(name) for name in statement.mechanisms]
    return len(family), family, list(ERRORS).index(statement.error), statement.name


def _wrap_rate(rate: str) -> list[str]:
    """Break a long rate before its condition, and between its terms."""
    formula, _, condition = rate.partition(" if ")
    first, *others = formula.split(" + ")
    lines = [first]
    for term in others:
        if len(f"{lines[-1]} + {term}") > RATE_WIDTH:
            lines.append(" ")
        lines[-1] += f" + {term}"
    return [*lines, f"  if {condition}"] if condition else lines


def legend_lines(statements: Sequence[Statement], findings: Mapping[str, Finding]) -> list[str]:
    """Explain the columns, and those of their words and symbols that the table has."""
    errors = {statement.error for statement in statements}
    data = {text for statement in statements for text in statement.data}
    verdicts = {finding.verdict for finding in findings.values()}
    names = {name for statement in statements for name in statement.symbols}
    symbols = {typeset_name(name): text for name, text in SYMBOLS.items() if name in names}

    return [
        *_column(
            "theorem",
            "Its name. Similar rows can be about different algorithms. To read a theorem "
            "with its algorithm: python -m mpiddl theory show NAME",
        ),
        *_column("error", "What the theorem bounds, in expectation:"),
        *_glossary({name: text for name, text in ERRORS.items() if name in errors}),
        *_column("data", "What it assumes of the data. It has other conditions too."),
        *_glossary({name: text for name, text in DATA.items() if name in data}),
        *_column(
            "rate",
            "How the bound falls for large T at tuned step sizes, without constant and "
            'logarithmic factors. "-" marks a theorem that is not stated as such a rate.',
        ),
        *_glossary(symbols),
        *_other_symbols(statements),
        *_column(
            "ratio",
            "The largest measured error divided by the full bound, with its constants. Above 1 "
            "would refute the theorem. 1.00 means that some case reaches the bound, often a simple "
            "one such as a single step; it does not show that the rate is tight. On random runs, "
            "a margin for sampling noise is first subtracted from the error.",
        ),
        *_column(
            "verdict",
            " ".join(f"{name} {text}" for name, text in VERDICTS.items() if name in verdicts),
        ),
    ]


def _other_symbols(statements: Sequence[Statement]) -> list[str]:
    """Refer to `theory show` for the symbols that a few words cannot explain."""
    lines = []
    for statement in statements:
        if names := sorted(statement.symbols.difference(SYMBOLS)):
            letters = ", ".join(map(typeset_name, names))
            lines += _glossary(
                {letters: f"constants that {statement.name} defines, as {', '.join(names)}"}
            )
    return lines


def _column(name: str, explanation: str) -> list[str]:
    text = name.ljust(LEGEND_INDENT) + explanation
    return textwrap.wrap(text, DEFAULT_WIDTH, subsequent_indent=" " * LEGEND_INDENT)


def _glossary(meanings: Mapping[str, str]) -> list[str]:
    width = max(map(len, meanings), default=0)
    return [f"{'':{LEGEND_INDENT}}  {name:{width}}  {text}" for name, text in meanings.items()]
