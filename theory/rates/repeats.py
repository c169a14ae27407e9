"""Names for the long parts that a theorem's formulas repeat."""

from collections import Counter
from collections.abc import Sequence

import sympy as sp

from theory.common.latex import latex
from theory.symbols import R, symbol

# In words of LaTeX. A shorter part is easier to read in place than to look up.
MIN_LENGTH = 7
# What a definition adds to the page besides the part: its name and its delimiters.
DEFINITION_LENGTH = 5


def name_repeated_parts(
    formulas: Sequence[sp.Expr],
) -> tuple[list[sp.Expr], dict[sp.Symbol, sp.Expr]]:
    """Return `formulas` with c_1, c_2, ... for their repeated parts, and what these stand for."""
    # A part stays in place if it has the index of a sum. So does R2 where there is an R, since on
    # its own it would be typeset like the square of R.
    together = sp.Tuple(*formulas)
    inseparable = [index for total in together.atoms(sp.Sum) for index in total.variables]
    if together.has(R):
        inseparable += [R, symbol("R2")]

    shortened = list(formulas)
    meanings: dict[sp.Symbol, sp.Expr] = {}
    while (part := _most_repeated([*shortened, *meanings.values()], inseparable)) is not None:
        name = sp.Symbol(f"c{len(meanings) + 1}", positive=part.is_positive)
        shortened = [_replaced(formula, part, name) for formula in shortened]
        meanings = {other: _replaced(meaning, part, name) for other, meaning in meanings.items()}
        meanings[name] = part
    return shortened, meanings


def _most_repeated(formulas: list[sp.Expr], inseparable: list[sp.Symbol]) -> sp.Expr | None:
    """Return the sum or logarithm whose name would save the most words, or None if none would."""
    counts = Counter(
        part
        for formula in formulas
        for part in sp.preorder_traversal(formula)
        if isinstance(part, sp.Add | sp.log) and not part.has(*inseparable)
    )

    savings = {}
    for part in sp.ordered(part for part, count in counts.items() if count > 1):
        length = len(latex(part).split())
        saved = counts[part] * (length - 1) - length - DEFINITION_LENGTH
        if length >= MIN_LENGTH and saved > 0:
            savings[part] = saved
    return max(savings, key=savings.__getitem__, default=None)


def _replaced(formula: sp.Expr, part: sp.Expr, name: sp.Symbol) -> sp.Expr:
    if isinstance(formula, sp.Min):  # rebuilding it would compare the arguments, which is slow
        return sp.Min(*(_replaced(x, part, name) for x in formula.args), evaluate=False)
    return formula.xreplace({part: name})
