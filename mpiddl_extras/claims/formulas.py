"""Read a formula as papers print it, in plain text, Unicode or LaTeX.

Its tokens are rewritten in Python's grammar, so that `ast` can parse them. The tree is then
translated to SymPy node by node; nothing is executed. The rewriting keeps what makes a formula
ambiguous: a product without a sign becomes @, a root without brackets ~, and brackets a call.
"""

import ast
import keyword
import operator
import re
import unicodedata
from collections.abc import Callable, Iterable, Iterator, Mapping

import sympy as sp

from mpiddl.errors import ConfigurationError
from mpiddl_extras.claims.monomials import (
    COMPLEMENTS,
    LOGARITHM,
    PRECISION,
    SIZES,
    Monomials,
    monomials_of,
)
from theory.rates.formats import format_terms
from theory.rates.orders import exponent
from theory.symbols import T

Names = Mapping[str, sp.Expr]

MAX_LENGTH = 500  # characters
_MAX_DEPTH = 12  # of brackets
_MAX_EXPONENT = 24  # and the largest denominator of one
_MAX_NUMBER = 10**12


def _name_of_letter(letter: str) -> str:
    name = unicodedata.name(letter).split()[-1]
    return name.lower() if letter.islower() else name.title()


_GREEK = {x: _name_of_letter(x) for x in "αβγδεζηθικλμνξπρστυφχψωΓΔΘΛΞΠΣΦΨΩ"}
_GROUP = r"\([^()]*\)"
_START, _OPTIMUM = r"\s*x[_^][01]\s*", r"\s*x_star\s*"

# Regular expressions and their replacements, in this order.
_SPELLINGS = {
    r"\\(?:text|mathrm)\{(\w+)\}": r" \1 ",
    r"\\(bar|hat)\s*(?:\{(\\?\w+)\}|(\\[a-zA-Z]+|\w))": r" \2\3_\1 ",
    r"(sqrt|√)\s*\[\s*3\s*\]|∛": " cbrt ",
    r"\\(left|right|[bB]igg?[lr]?|mathcal|widetilde|tilde)(?![a-zA-Z])|\\[,;!]|\$": "",
    r"\{+O\}+|Õ|O~": "O",
    r"\\cdot|\\times|[·⋅×]": "*",
    r"\*\*": "^",
    r"\\over(?![a-zA-Z])": "⊘",
    "[−–]": "-",
    "[⁄∕]": "/",
    r"\\[dt]frac": "frac",
    r"\}\s*\{": ",",  # between the arguments of \frac
    r"(π|\\?pi)_?(\{)?\\?(1|2|max)(?(2)\})": r" pi\3 ",
    r"[\[{]": "(",
    r"[\]}]": ")",
    r"\\": " ",
    "√": " sqrt ",
    **{letter: f" {name} " for letter, name in _GREEK.items()},
    "∆": " Delta ",
    r"\blamb?da(?![a-zA-Z])": " lam ",
    r"\b(var)?epsilon(?![a-zA-Z])": " eps ",
    r"\blr\b": " gam ",
    # A subscript or a star is part of a name.
    r"[_^]\s*(\()?\s*(\*|star|ast)(?(1)\s*\))": "_star ",
    rf"(\^(?:\d|{_GROUP}))_({_GROUP}|\w)": r"_\2 \1 ",
    r"_\(\s*(\w+)\s*\)": r"_\1 ",
    r"\s*_\s*": "_",
    # These have names of their own, as a paper may use Delta or D for something else.
    rf"(?<=[(,])\s*[fF]\({_START}\)\s*-\s*[fF](_star|\({_OPTIMUM}\))\s*(?=[),])": " gap_0 ",
    rf"[|‖]+{_START}-{_OPTIMUM}[|‖]+": " distance_0 ",
    r"(lam_2)\s*\(\s*W\s*\)": r"\1 ",
    r"(?<![a-z_])e\s*\^\s*\(": " exp(",
    r"exp\s*\(\s*-\s*(Theta|Omega)": "exp(-O",
    r"\bln\b": "log",
    r"log\s*\^\s*(\d|\(\d\))": "log",
    r"log\s*([a-zA-Z])\b": r"log(\1)",
    r"log\s*frac": "logfrac",
}


def _logarithm(argument: sp.Expr) -> sp.Expr:
    """Return the symbol for a logarithm that grows. One such as log(1 + 1/T) is really a power."""
    if argument.is_number and argument >= 1:  # as log(1/p) is on the complete graph
        return sp.sign(argument - 1)

    sizes = SIZES | {PRECISION: PRECISION}
    for term in monomials_of(argument):
        powers = [exponent(term, x) * exponent(size, x) for x, size in sizes.items()]
        if min(powers) >= 0 and max(powers) > 0:
            return LOGARITHM
    raise ConfigurationError("a logarithm must be of a large parameter, as in log(nT) or log(1/p)")


def _divide(numerator: sp.Expr, denominator: sp.Expr) -> sp.Expr:
    return numerator * _within_limits(1 / denominator)  # before two logarithms could cancel


def _power(base: sp.Expr, power: sp.Expr) -> sp.Expr:
    """Return a power. One such as (1 - mu/L)^T is exp(-mu T/L), up to a constant in exp."""
    if power.has(T) and base.is_Add and not (1 - base).is_Add:
        return _exponential((base - 1) * power)
    _require_plain_exponent(power)
    return base**power


def _exponential(power: sp.Expr) -> sp.Expr:
    if not power.has(T) or power.has(sp.exp):
        raise ConfigurationError("an exponential term must fall with T, as in exp(-mu T/L)")
    return sp.exp(power)


# Each has the order of the function that it stands for.
_FUNCTIONS: dict[str, Callable[..., sp.Expr]] = {
    "O": lambda x: x,
    "sqrt": lambda x: sp.sqrt(x),
    "cbrt": lambda x: sp.cbrt(x),
    "exp": _exponential,
    "log": _logarithm,
    "logfrac": lambda numerator, denominator: _logarithm(_divide(numerator, denominator)),
    "frac": _divide,
    "max": sp.Add,
    "min": lambda *values: 1 / sp.Add(*(1 / x for x in values)),
}
_OPERATORS: dict[type[ast.operator], Callable[[sp.Expr, sp.Expr], sp.Expr]] = {
    ast.Add: operator.add,
    ast.Sub: operator.sub,
    ast.Mult: operator.mul,
    ast.MatMult: operator.mul,
    ast.Div: _divide,
    ast.BitOr: _divide,  # TeX's {a + b over c + d}
    ast.Pow: _power,
}
_NUMBER = r"[0-9]+(?:\.[0-9]+)?"


def read_formula(text: str, names: Names) -> sp.Expr:
    """Return the expression, in which each of `names` has its value; or ConfigurationError."""
    try:
        tokens = _tokens(text, names)
        _require_one_step_size(tokens, names)
        source = " ".join(_in_python_grammar(tokens, names))
        return _expression(ast.parse(source, mode="eval").body, names)
    except ConfigurationError as error:
        raise ConfigurationError(f"cannot read {text.strip()!r}: {error}") from None
    except SyntaxError, TypeError, RecursionError:  # TypeError: a function's arguments
        raise ConfigurationError(
            f"cannot read {text.strip()!r}: expected a formula such as 1/sqrt(nT) + 1/T^(2/3)"
        ) from None


def read_name(text: str) -> str:
    """Return a symbol's name as it is spelled in a formula, such as eta_l for η_{l}."""
    name = _respelled(text).strip("() ")
    is_reserved = name in _FUNCTIONS or keyword.iskeyword(name)
    if is_reserved or not re.fullmatch(r"[a-zA-Z]\w*", name, re.ASCII):
        raise ConfigurationError(f"cannot define {text.strip()!r}; define one symbol, as in K := H")
    return name


def names_in(text: str, names: Iterable[str]) -> set[str]:
    """Return those of `names` that a formula uses."""
    names = [*names]
    return {*_tokens(text, names)} & {*names}


def has_big_o(text: str, names: Iterable[str]) -> bool:
    """Return whether a formula has O(), in any of its spellings."""
    return "O" in _tokens(text, names)


def plain_text(expression: sp.Expr) -> str:
    """Return an expression as it could be typed."""
    with_eps = expression.xreplace({PRECISION: 1 / sp.Symbol("eps", positive=True)})
    return str(with_eps).replace("**", "^")


def order_text(terms: Monomials) -> str:
    """Return the sum of monomials, the slowest first."""
    slowest_first = sorted(terms, key=lambda x: (x.has(sp.exp), -exponent(x, T), str(x)))
    printed = [_with_differences(term) for term in slowest_first]
    return format_terms(printed, tex=False).replace("exp(-", "exp(-c*")


def _with_differences(term: sp.Expr) -> sp.Expr:
    """Write (1 - 1/q) q as q - 1."""
    for x, complement in COMPLEMENTS.items():
        if SIZES[x] == x and 0 < exponent(term, complement) <= exponent(term, x):
            term = term.subs(complement, sp.Symbol(f"({x} - 1)", positive=True) / x)
    return term


def _respelled(text: str) -> str:
    text = re.sub("[⁻⁰¹²³⁴-⁹]+(?:[/⁄][⁰¹²³⁴-⁹]+)?|(?<=\\^)[¼-¾⅓⅔]", r"^(\g<0>)", text)
    text = re.sub("[₀-₉]+", r"_\g<0> ", text)
    text = unicodedata.normalize("NFKC", text.replace("^^(", "^("))
    for pattern, replacement in _SPELLINGS.items():
        text = re.sub(pattern, replacement, text)
    return text


def _tokens(text: str, names: Iterable[str]) -> list[str]:
    """Split a formula. A word such as nT is a product of the longest names that fit."""
    if re.search(r"(sqrt|√)\s*\[\s*(?!3\s*\])\d+\s*\]|∜", text):
        raise ConfigurationError("write a higher root as a power, such as (H/T)^(1/4)")

    # The name of a Greek letter stays whole: beta is never b times eta.
    known = {*names, *_FUNCTIONS}
    undefined_letters = {*_GREEK.values()} - known
    any_name = "|".join(sorted(known | undefined_letters, key=len, reverse=True))

    tokens = []
    for chunk in re.findall(rf"{_NUMBER}|\w+|\S", _respelled(text)):
        parts = re.findall(rf"{any_name}|^{_NUMBER}|[-+*/^(),⊘]", chunk)
        if "".join(parts) != chunk or undefined_letters.intersection(parts):
            raise ConfigurationError(
                f"unknown {chunk!r}; the symbols here are {', '.join(names)}. Define a paper's "
                'own symbols in these, as in --given "K := H, M := n, T := T/H"'
            )
        tokens += parts
    return tokens


def _require_one_step_size(tokens: list[str], names: Names) -> None:
    if {"eta", "gamma"} <= {*tokens} and names["eta"] == names["gamma"]:
        raise ConfigurationError(
            "eta and gamma would both be the one step size here; use one letter, or tell them "
            "apart by definitions, as in 'eta := gam, gamma := 1'"
        )


def _in_python_grammar(tokens: list[str], names: Names) -> Iterator[str]:
    depth = 0
    for before, token, after in zip(["(", *tokens], tokens, [*tokens[1:], ")"], strict=False):
        depth += (token == "(") - (token == ")")
        if depth > _MAX_DEPTH:
            raise ConfigurationError(f"it has over {_MAX_DEPTH} levels of brackets")

        # A number after a value stays a syntax error: it may be an exponent that lost its place.
        follows_value = before in names or before == ")" or before[0].isdigit()
        if follows_value and (token == "(" or token[0].isalpha()):
            yield "@"

        if token == "(" and before not in _FUNCTIONS:
            yield "O("
        elif token == "sqrt" and after != "(":
            yield "~"
        else:
            yield token.replace("^", "**").replace("⊘", "|")


def _expression(node: ast.expr, names: Names) -> sp.Expr:
    match node:
        case ast.Constant(value):
            return _within_limits(sp.Rational(str(value)))
        case ast.Name(name) if name in names:
            return names[name]
        case ast.UnaryOp(ast.USub(), operand):
            return -_expression(operand, names)
        case ast.UnaryOp(ast.Invert(), operand):
            return _within_limits(sp.sqrt(_expression(operand, names)))
        case ast.Call(ast.Name(name), arguments, []) if name in _FUNCTIONS:
            return _within_limits(_FUNCTIONS[name](*(_expression(x, names) for x in arguments)))
        case ast.BinOp(left, sign, right) if type(sign) in _OPERATORS:
            _require_unambiguous(node)
            operands = _expression(left, names), _expression(right, names)
            return _within_limits(_OPERATORS[type(sign)](*operands))
    raise SyntaxError


def _require_unambiguous(node: ast.BinOp) -> None:
    """Refuse what authors mean in different ways."""
    last_factor = node.left
    if isinstance(last_factor, ast.BinOp) and not isinstance(last_factor.op, ast.Pow):
        last_factor = last_factor.right

    match node, last_factor:
        case ast.BinOp(ast.BinOp(op=ast.Div()), ast.MatMult()), _:
            raise ConfigurationError("a/bc is ambiguous; write a/(bc) or (a/b)c")
        case ast.BinOp(op=ast.MatMult()), ast.UnaryOp(ast.Invert()):
            raise ConfigurationError("√ab is ambiguous; write √(ab) or √(a)b")
        case ast.BinOp(op=ast.Div(), right=ast.Constant()), ast.BinOp(_, ast.Pow(), power):
            if not isinstance(power, ast.Call):
                raise ConfigurationError("a^2/3 is ambiguous; write a^(2/3) or (a^2)/3")


def _require_plain_exponent(power: sp.Expr) -> None:
    if not power.is_Rational or max(abs(power), power.q) > _MAX_EXPONENT:
        raise ConfigurationError(
            f"the exponent {power} is not supported; use a simple fraction such as 2/3, up to "
            f"{_MAX_EXPONENT}"
        )


def _within_limits(expression: sp.Expr) -> sp.Expr:
    """Return the expression, unless it is undefined or further arithmetic could take very long."""
    if expression.has(sp.zoo, sp.nan):
        raise ConfigurationError("it divides by zero")
    if any(max(abs(x.p), x.q) > _MAX_NUMBER for x in expression.atoms(sp.Rational)):
        raise ConfigurationError("a number has too many digits; an order needs no constants")
    for power in expression.atoms(sp.Pow):
        _require_plain_exponent(power.exp)
        if power.exp < 0 and power.has(LOGARITHM):
            raise ConfigurationError("a division by a logarithm is not supported")
    return expression
