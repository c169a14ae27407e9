"""A whole theorem as LaTeX. Its conditions are the printed sentences, so none can be missing."""

import re
from collections.abc import Sequence
from textwrap import wrap

from mpiddl_extras.rules.formulas.printing import spelled
from mpiddl_extras.rules.prover.result import ANY_MU, RuleProof

WIDTH = 70  # characters that fit a line of an article; LaTeX breaks no line within a formula
WORDS = {
    "lr": r"\gamma",
    "grad": r"\nabla",
    "x0": "x_0",
    "mean x_t": r"\bar x_t",
    "mean_i": r"\mathrm{mean}_i",
    "mean_t": r"\mathrm{mean}_t",
    **{name: rf"\{name}" for name in ("Delta", "mu", "sigma", "sigma_i", "zeta")},
    "E": r"\mathbb{E}",
    **{name: name for name in ("f_i", "x_i", "z_t", *"CILRSTWfintvx")},
}
# MathJax knows no commands within \text, so each special character is set as mathematics.
SIGNS = {
    "<=": r"{\le}",
    " - ": "-",
    "[-": r"\lbrack -",
    "²": "{}^2",
    "*": r"{}^\star",
    "\\": r"\backslash",
    "^": r"{}^\wedge",
    "~": r"\sim",
    **{sign: rf"\{sign}" for sign in "_#$%&{}"},
    **{sign: sign for sign in "|<>"},
}
# An option `mu=1` and a name `state.mu` are the rule's own, and not the theorem's symbols.
WORD = rf"(?<![\w.])(?:{'|'.join(WORDS)})(?=²|[^\w=]|$)"
POWER = r"(?<=\d)e[-+]\d+|\^-?\d+"
VALUE = r" = \d+(?:\.\d+)?"  # of a symbol, as in n = 4
SYMBOL = re.compile(rf"({WORD}|{POWER}|{VALUE}|{'|'.join(map(re.escape, SIGNS))})")
IN_FORMULA = re.compile(r" (<=|[-+=]) |\b(grad|mean_i) ")  # spaces at which no line ends
# The default fonts of pdflatex have ASCII and most Latin letters. Any other character is an error.
NOT_IN_FONT = re.compile("[^ -~²À-ž]|[ÐÞðþĄąĐđĘęĦħĮįĸĿŀŉŊŋŦŧŲų]")


def latex_statement(
    proof: RuleProof, heading: str, measure: str, terms: Sequence[str], assumptions: Sequence[str]
) -> str:
    """Return a formula of several lines. `measure` and the bound's `terms` are LaTeX already."""
    first, *others = map(_with_powers_of_ten, terms)
    bound = [rf"\quad {measure} \le {first}", *(rf"\qquad {{}} + {term}" for term in others)]

    convexity = "" if proof.mu in (0, ANY_MU) else f" and mu = {proof.mu:.15g}"
    conditions = [f"Here L = {proof.L:.15g}{convexity}.", *assumptions]
    # Without the space, the fractions of one row touch the next.
    rows = r" \\[1ex] ".join([_paragraph(heading), *bound, *map(_paragraph, conditions)])
    return rf"\begin{{array}}{{l}} {rows} \end{{array}}"


def _paragraph(sentence: str) -> str:
    sentence = NOT_IN_FONT.sub(lambda match: spelled(match[0]), sentence)
    unbroken = IN_FORMULA.sub(lambda match: match[0].replace(" ", "\N{NO-BREAK SPACE}"), sentence)
    lines = []
    for line in wrap(unbroken, WIDTH, break_on_hyphens=False):
        pieces = SYMBOL.split(line.replace("\N{NO-BREAK SPACE}", " "))  # text and symbols alternate
        pieces[::2] = [text and rf"\text{{{text}}}" for text in pieces[::2]]
        pieces[1::2] = map(_symbol, pieces[1::2])
        lines.append(" ".join(filter(None, pieces)))
    return r" \\ ".join(lines)


def _symbol(text: str) -> str:
    if text in WORDS | SIGNS:
        return (WORDS | SIGNS)[text]
    return f"{{}}^{{{text[1:]}}}" if text.startswith("^") else _with_powers_of_ten(text.strip())


def _with_powers_of_ten(term: str) -> str:
    return re.sub(r"e([-+]\d+)", lambda match: rf" \cdot 10^{{{int(match[1])}}}", term)
