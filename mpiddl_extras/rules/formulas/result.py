"""The formulas of a rule as a value, and its forms for the terminal, HTML and JSON."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from html import escape

import sympy as sp

from mpiddl_extras.rules.formulas.printing import (
    LATEX,
    MATHML,
    MAX_LENGTH,
    TEXT,
    Style,
    abbreviated,
    is_long,
    source,
)
from mpiddl_extras.rules.formulas.symbols import MEANING, lr

LABELS = {
    "max_step_size": "stable for",
    "rate": "decay per round",
    "noise_floor": "noise floor",
    "consensus_error": "consensus error",
    "offset": "offset",
}
LABEL_WIDTH = 17
MATH = '<math displaystyle="true" style="font-size:1.2em">{}</math>'
HEADING = "on quadratics with curvature h:"
LEGEND = (
    "Formulas are results on quadratics, not theorems. The decay per round is the share of the "
    "mean model's distance from its limit that a round removes, and the offset is how far that "
    "limit is from the optimum. "
    + "; ".join(f"{symbol}: {meaning}" for symbol, meaning in MEANING.items())
    + "."
)


@dataclass(repr=False)
class Formulas:
    """What holds for a rule on quadratics. Each formula is a sympy expression, or None.

    Unless `is_exact`, all but `max_step_size` are leading terms in lr. `notes` says for a formula
    where it holds or why it is missing, and `conditions` apply to all. `reason` is why the rule has
    none at all.

    `is_biased` tells whether an error remains with exact gradients, at the rule's own options. On
    many workers the noise floor is proportional to n^`floor_exponent`. None is unknown.

    `rate` is the decay per round, such as lr h: the share of the mean model's error that a round
    removes. `rate_per_gradient` divides it by the gradients that a worker takes in a round.
    """

    max_step_size: sp.Expr | None = None
    rate: sp.Expr | None = None
    noise_floor: sp.Expr | None = None
    consensus_error: sp.Expr | None = None
    offset: sp.Expr | None = None
    notes: dict[str, str] = field(default_factory=dict)
    conditions: list[str] = field(default_factory=list)
    reason: str = ""
    is_biased: bool | None = None
    floor_exponent: float | None = None
    rate_per_gradient: sp.Expr | None = None
    is_exact: bool = False

    @property
    def latex(self) -> dict[str, str | None]:
        """Each formula in LaTeX, by its name."""
        return self._printed(LATEX)

    @property
    def floor_falls_as_one_over_n(self) -> bool | None:
        """Whether the noise floor is proportional to 1 / n on many workers; None if unknown."""
        return None if self.floor_exponent is None else self.floor_exponent == -1

    def rows(self, style: Style) -> Iterator[tuple[str, str, str]]:
        """Yield the label, the formula in `style` (empty if there is none) and the note.

        A long formula continues in rows without a label.
        """
        for quantity, label in LABELS.items():
            expression = getattr(self, quantity)
            note = self.notes.get(quantity, "")
            if expression is None:
                yield label, "", f"no formula: {note}"
                continue

            if quantity == "rate" and self.rate_per_gradient not in (None, expression):
                if not is_long(self.rate_per_gradient):
                    per_gradient = f"{TEXT(self.rate_per_gradient)} per gradient"
                    note = f"{per_gradient}; {note}" if note else per_gradient

            *lines, last = self._lines(quantity, style)
            for line in lines:
                yield label, line, ""
                label = ""
            yield label, last, note

    def lines(self) -> list[str]:
        """Return the lines for a terminal."""
        if self.reason:
            return [f"no formulas: {self.reason}"]
        lines = [HEADING]
        for label, formula, note in self.rows(TEXT):
            text = f"{formula}   ({note})" if formula and note else formula or note
            if formula and note and len(text) > MAX_LENGTH:
                lines.append(f"  {label:{LABEL_WIDTH}}{formula}")
                parts = f"({note})".replace("; ", ";\n ").splitlines()
                lines += [f"  {'':{LABEL_WIDTH}}{part}" for part in parts]
            else:
                lines.append(f"  {label:{LABEL_WIDTH}}{text}")
        return lines + [f"  {condition}" for condition in self.conditions]

    def html(self) -> str:
        """Return an HTML fragment. Browsers typeset its MathML without scripts or a network."""
        if self.reason:
            return f'<p class="formulas">No formulas: {escape(self.reason)}</p>'
        rows = ""
        for label, formula, note in self.rows(MATHML):
            math = MATH.format(formula) if formula else ""
            rows += (
                f'<tr><th scope="row">{label}</th><td style="text-align:left">{math}'
                f"<div><small>{escape(note)}</small></div></td></tr>"
            )
        return (
            f'<div class="formulas" style="overflow-x:auto"><p>{HEADING.capitalize()}</p>'
            f"<table>{rows}</table><small>{escape(' '.join(self.conditions))}</small></div>"
        )

    def as_json(self) -> dict[str, object]:
        """Return the keys of a rule's entry in rules.json."""
        per_gradient = self.rate_per_gradient
        return {
            "formulas": self._printed(source),
            "formulas_latex": self.latex,
            "formula_notes": {**self.notes, "all": self.reason or " ".join(self.conditions)},
            "rate_per_gradient": None if per_gradient is None else source(per_gradient),
        }

    def _lines(self, quantity: str, style: Style) -> list[str]:
        """Return a formula by its terms, and then the meaning of its abbreviations."""
        expression = getattr(self, quantity)
        short, meanings = abbreviated(expression)
        lines = style.lines(short)
        if quantity == "max_step_size":
            lines[0] = style(lr) + style.less + lines[0]
        elif expression != 0 and not self.is_exact:
            lines = _with_remainder(lines, expression, style)
        for name, meaning in meanings.items():
            first, *others = style.lines(meaning)
            lines += [style(name) + style.equals + first, *others]
        return lines

    def _printed(self, printer: Callable[[sp.Expr], str]) -> dict[str, str | None]:
        formulas = {quantity: getattr(self, quantity) for quantity in LABELS}
        return {key: None if value is None else printer(value) for key, value in formulas.items()}

    def __repr__(self) -> str:
        return "\n".join(self.lines())

    _repr_html_ = html


def _with_remainder(lines: list[str], expression: sp.Expr, style: Style) -> list[str]:
    """Return the lines of leading terms with the order of what they leave out."""

    def remainder(power: int) -> str:
        return style.plus + style.name("O") + style.brackets.format(style(lr**power))

    lines = list(lines)
    orders = {term.as_coeff_exponent(lr)[1] for term in sp.Add.make_args(expression)}

    # One power k of lr gives "... + O(lr^(k + 1))", and several give "(...) (1 + O(lr))".
    if len(orders) == 1:
        lines[-1] += remainder(orders.pop() + 1)
    else:
        opening, closing = style.brackets.split("{}")
        lines[0] = opening + lines[0]
        lines[-1] += closing + style.times + style.brackets.format(style(sp.S.One) + remainder(1))
    return lines
