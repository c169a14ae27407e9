"""Formulas for a terminal, in the notation of the theorems' statements: (2 - L gam)² sigma2/n."""

import re

import sympy as sp
from sympy.printing.str import StrPrinter

LONG_SUM = 66  # characters; more do not fit beside a label in 80 columns
LONG_TERM = 24  # characters; the terms of synchronous SGD have fewer


class _Printer(StrPrinter):  # type: ignore[misc]
    def _as_ordered_terms(self, expression: sp.Add, order: str | None = None) -> list[sp.Expr]:
        """Put what is subtracted last."""
        terms = super()._as_ordered_terms(expression, order)
        return sorted(terms, key=lambda term: term.could_extract_minus_sign())

    def _print_Sum(self, total: sp.Sum) -> str:
        ranges = [f"{index}={first}..{last}" for index, first, last in reversed(total.limits)]
        signs = [f"sum_{{{text.replace(' ', '')}}}" for text in ranges]
        return f"({' '.join(signs)} {self._print(total.function)})"


def plain_text(expression: sp.Basic) -> str:
    """Return a formula on one line. A space multiplies."""
    text = re.sub(r"\*\*2(?![\d.])", "²", _Printer().doprint(expression))
    text = re.sub(r"\b(?:Max|Min)(?=\()", lambda name: name[0].lower(), text)
    return text.replace("**", "^").replace("*", " ").replace("sqrt(", "√(")


def term_lines(expression: sp.Expr, width: int, prefix: str = "") -> list[str]:
    """Return `prefix` and a formula, in lines that end between its terms. Long terms come last."""
    terms = [plain_text(term) for term in sp.sympify(expression).as_ordered_terms()]
    first, *others = sorted(terms, key=lambda term: (term.startswith("-"), len(term) > LONG_TERM))

    lines = [prefix + first]
    for term in others:
        signed = f"- {term[1:]}" if term.startswith("-") else f"+ {term}"
        if len(f"{lines[-1]} {signed}") <= width:
            lines[-1] += f" {signed}"
        else:
            lines.append(signed)
    return lines


def name_summands(expression: sp.Expr) -> tuple[sp.Expr, dict[sp.Symbol, sp.Expr]]:
    """Call the long summand of a formula's only sum u_k; return the formula and that definition."""
    sums = list(expression.atoms(sp.Sum))
    if len(sums) != 1 or len(plain_text(sums[0])) <= LONG_SUM:
        return expression, {}

    (total,) = sums
    base, power = total.function.as_base_exp()
    name = sp.Symbol(f"u_{''.join(map(str, total.variables))}")
    return expression.xreplace({total: sp.Sum(name**power, *total.limits)}), {name: base}
