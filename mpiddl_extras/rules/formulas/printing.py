"""Factored formulas with natural signs, as plain text, MathML, LaTeX and input for `sympify`."""

import unicodedata
from collections.abc import Callable
from dataclasses import dataclass
from html import escape
from itertools import count
from string import ascii_uppercase

import sympy as sp
from sympy.printing.pretty.pretty_symbology import greek_unicode
from sympy.printing.str import StrPrinter

from mpiddl_extras.rules.formulas.symbols import Point, lr, sigma, zeta

MAX_LENGTH = 100  # characters of a formula in one line
MAX_INTEGER = 10**8  # larger ones come from a float of the rule, such as math.sqrt(2)
DIGITS = 10  # to which such a float is known
SUPERSCRIPTS = str.maketrans("-0123456789", "⁻⁰¹²³⁴⁵⁶⁷⁸⁹")


def factored(expression: sp.Expr, point: Point) -> sp.Expr:
    """Return a product whose sums are positive at `point`: 1 - beta, and not beta - 1."""
    # Hide the roots of sums from `factor`, so that they stay as they are.
    opaque = {
        part: sp.Dummy()
        for part in expression.atoms(sp.Pow)
        if part.base.is_Add and not part.exp.is_Integer
    }
    product = sp.factor(expression.xreplace(opaque))

    # Put them back, and turn the sign of each sum that is negative.
    factors = []
    for factor in sp.Mul.make_args(product):
        base, power = factor.xreplace({name: part for part, name in opaque.items()}).as_base_exp()
        if base.is_Add and power.is_Integer and base.xreplace(point).is_negative:
            factors += [(-1) ** power, (-base) ** power]
        else:
            factors.append(base**power)
    product = sp.Mul(*factors)

    is_rounded = any(
        max(abs(number.p), number.q) > MAX_INTEGER for number in product.atoms(sp.Rational)
    )
    return sp.nfloat(product, DIGITS) if is_rounded else product


@dataclass(frozen=True)
class Style:
    """How one format writes each construct. Calling it prints an expression."""

    name: Callable[[str], str]
    power: Callable[[str, int], str]
    number: str = "{}"
    plus: str = " + "
    minus: str = " - "
    times: str = " "
    comma: str = ", "
    less: str = " < "
    equals: str = " = "
    brackets: str = "({})"
    root: str = "sqrt({})"
    fraction: str = ""  # none: write it in one line

    def __call__(self, expression: sp.Expr) -> str:
        """Return the sum, with its positive terms first."""
        text = ""
        for term in sorted(sp.Add.make_args(expression), key=_place_in_sum):
            if term.could_extract_minus_sign():
                text += (self.minus if text else self.minus.strip()) + self._quotient(-term)
            else:
                text += (self.plus if text else "") + self._quotient(term)
        return text

    def lines(self, expression: sp.Expr) -> list[str]:
        """Return the sum in parts that each fit a line of text."""
        parts = [sp.S.Zero]
        for term in sorted(sp.Add.make_args(expression), key=_place_in_sum):
            if parts[-1] != 0 and is_long(parts[-1] + term):
                parts.append(term)
            else:
                parts[-1] += term

        # Each further line begins with its sign.
        first, *others = map(self, parts)
        minus = self.minus.strip()
        lines = [first]
        for text in others:
            sign = self.minus if text.startswith(minus) else self.plus
            lines.append(sign.lstrip() + text.removeprefix(minus))
        return lines

    def _quotient(self, term: sp.Expr) -> str:
        """Print a product, as a fraction if it has a denominator."""
        above = []
        below = []
        for factor in sorted(sp.Mul.make_args(term), key=_place_in_product):
            numerator, denominator = sp.fraction(factor)
            if numerator != 1:
                above.append(numerator)
            if denominator != 1:
                below.append(denominator)

        if not below:
            return self._product(above)
        if self.fraction:
            sides = (
                self(*side) if len(side) == 1 else self._product(side) for side in (above, below)
            )
            return self.fraction.format(*sides)
        divisor = self._product(below)
        return f"{self._product(above)} / {divisor if len(below) == 1 else f'({divisor})'}"

    def _product(self, factors: list[sp.Expr]) -> str:
        return self.times.join(map(self._factor, factors or [sp.S.One]))

    def _factor(self, factor: sp.Expr) -> str:
        if factor.is_Number:
            return self.number.format(f"{float(factor):.4g}" if factor.is_Float else factor)
        if factor.is_Atom:
            return self.name(str(factor))
        if factor.is_Add:
            return self.brackets.format(self(factor))
        if factor.is_Pow and factor.exp.is_Integer:
            return self.power(self._factor(factor.base), int(factor.exp))
        if factor.is_Pow and (2 * factor.exp).is_Integer:
            return self.root.format(self(factor**2))
        arguments = self.comma.join(map(self, factor.args))
        return self.name(type(factor).__name__.lower()) + self.brackets.format(arguments)


def _place_in_sum(term: sp.Expr) -> tuple[bool, bool, int, str]:
    """Sort the positive terms first; among equals, those without zeta and with fewer symbols."""
    return term.could_extract_minus_sign(), term.has(zeta), len(term.free_symbols), str(term)


def _place_in_product(factor: sp.Expr) -> tuple[bool, bool, bool, bool, str]:
    """Sort the factors: numbers, lr, other symbols, sigma and zeta, and then the rest."""
    base = factor.as_base_exp()[0]
    return not factor.is_Number, base != lr, not base.is_Atom, base in (sigma, zeta), str(base)


def spelled(character: str) -> str:
    """Return a Greek letter's name, or else the code point of a character that pdfLaTeX lacks."""
    match unicodedata.name(character, "").replace("LAMDA", "LAMBDA").split():
        case ["GREEK", size, "LETTER", name]:
            return name.lower() if size == "SMALL" else name.title()
    return f"(U+{ord(character):04X})"


def _latex_name(name: str) -> str:
    name = "".join(letter if letter.isascii() else spelled(letter) for letter in name)
    if name in greek_unicode:
        return str(sp.latex(sp.Symbol(name)))
    return name if len(name) == 1 else rf"\mathrm{{{name}}}".replace("_", r"\_")


TEXT = Style(name=str, power=lambda base, power: base + str(power).translate(SUPERSCRIPTS))
LATEX = Style(
    name=_latex_name,
    power="{}^{{{}}}".format,
    times=r"\ ",
    less=r" \lt ",
    root=r"\sqrt{{{}}}",
    fraction=r"\dfrac{{{}}}{{{}}}",
)
MATHML = Style(
    name=lambda name: f"<mi>{escape(greek_unicode.get(name, name))}</mi>",
    power="<msup><mrow>{}</mrow><mn>{}</mn></msup>".format,
    number="<mn>{}</mn>",
    plus="<mo>+</mo>",
    minus="<mo>&#8722;</mo>",
    times='<mspace width="0.25em"></mspace>',
    comma="<mo>,</mo>",
    less="<mo>&lt;</mo>",
    equals="<mo>=</mo>",
    # Without a mathematical font, browsers stretch brackets far too much.
    brackets='<mo stretchy="false">(</mo>{}<mo stretchy="false">)</mo>',
    root="<msqrt>{}</msqrt>",
    fraction="<mfrac><mrow>{}</mrow><mrow>{}</mrow></mfrac>",
)


def is_long(expression: sp.Expr) -> bool:
    """Whether a formula exceeds a line."""
    return len(TEXT(expression)) > MAX_LENGTH


def abbreviated(expression: sp.Expr) -> tuple[sp.Expr, dict[sp.Symbol, sp.Expr]]:
    """Return a sum whose terms each fit a line, and the meaning of the capitals in them."""
    names = (
        sp.Symbol(f"{letter}{number or ''}") for number in count() for letter in ascii_uppercase
    )
    unused = (name for name in names if not expression.has(name) and name.name != "O")
    capitals: dict[sp.Expr, sp.Symbol] = {}
    meanings: dict[sp.Symbol, sp.Expr] = {}

    def shortened(total: sp.Expr) -> sp.Expr:
        """Replace the longest sum in each term by a capital, until the term fits."""
        terms = []
        for term in sorted(sp.Add.make_args(total), key=_place_in_sum):
            while is_long(term) and (sums := sorted(term.atoms(sp.Add), key=str)):
                longest = max(sums, key=lambda part: len(TEXT(part)))
                if longest not in capitals:
                    capitals[longest] = name = next(unused)
                    meanings[name] = longest  # which keeps its place before its own parts
                    meanings[name] = shortened(longest)
                term = term.xreplace({longest: capitals[longest]})
            terms.append(term)
        return sp.Add(*terms)

    return shortened(expression), meanings


class _SourcePrinter(StrPrinter):  # type: ignore[misc]
    def _print_Symbol(self, symbol: sp.Symbol) -> str:  # noqa: N802 - sympy dispatches on the name
        is_plain = symbol.name.isascii() and sp.sympify(symbol.name) == symbol
        return str(symbol) if is_plain else f"Symbol({symbol.name!r})"


def source(expression: sp.Expr) -> str:
    """Return text for `sympify`, which would read a bare beta, gamma or zeta as a function."""
    return str(_SourcePrinter().doprint(expression))
