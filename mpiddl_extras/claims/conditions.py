"""A claim's conditions, such as T >= n^3 or fixed q, and how each was read."""

import re
from collections.abc import Iterable
from contextlib import suppress
from typing import NamedTuple

import sympy as sp

from mpiddl.errors import ConfigurationError
from mpiddl_extras.claims.formulas import Names, has_big_o, names_in, plain_text, read_formula

RELATIONS = {
    "<=": r"<=?|[≤≲]|\\leq?\b",
    ">=": r">=?|[≥≳]|\\geq?\b|=\s*(?:Ω|\\?Omega)",
    "==": r"==?(?:\s*(?:Θ|\\?Theta))?",
}
_FIXED = "fixed "
_THETA = "Θ|Theta"


class Condition(NamedTuple):
    """One condition, in our symbols."""

    reading: str
    ratios: tuple[sp.Expr, ...] = ()  # these are at most 1
    fixed: frozenset[sp.Symbol] = frozenset()
    why_unclear: str = ""
    is_exact: bool = False  # whether it is an equality of values, and not only of orders


def is_condition(text: str) -> bool:
    """Return whether a text has the form of a condition."""
    splits = (re.split(pattern, text) for pattern in RELATIONS.values())
    return text.startswith(_FIXED) or any(len(sides) == 2 for sides in splits)


def read_condition(text: str, names: Names) -> Condition:
    """Return what a condition says, or raise ConfigurationError."""
    if text.startswith(_FIXED):
        return _read_fixed(text.removeprefix(_FIXED), names)

    splits = {relation: re.split(pattern, text) for relation, pattern in RELATIONS.items()}
    relation, sides = next(item for item in splits.items() if len(item[1]) == 2)
    left, right = (read_formula(side, names) for side in sides)
    left_has_o, right_has_o = (has_big_o(side, names) for side in sides)
    if relation == "==" and left_has_o != right_has_o:  # n = O(T) and O(T) = n limit n from above
        relation = ">=" if left_has_o else "<="

    # Such as S <= N, where both are defined as n, or p >= 1/2 on the complete graph.
    if left == right or (left.is_number and right.is_number and sp.Rel(left, right, relation)):
        return Condition(f"{_relation_text(left, relation, right)}, which always holds")
    is_own_value = left in names.values() and left.free_symbols <= right.free_symbols
    if relation == "==" and is_own_value and left.free_symbols and not (left / right).is_number:
        reason = f"{text!r} has a symbol on both sides, like a definition, which is typed with :="
        return Condition(_relation_text(left, relation, right), why_unclear=reason)

    left, right = _without_common_terms(left, right)
    if left.is_zero or right.is_zero or (left / right).is_number:
        raise ConfigurationError(
            f"the condition {text!r} is not supported: it must compare positive orders, "
            "as in T >= n^3. For a hypothesis that has no word here, give 'other'"
        )

    ratios = {"<=": (left / right,), ">=": (right / left,), "==": (left / right, right / left)}
    if not left.is_Symbol:
        left, right = sp.fraction(left / right)
    if relation == "==" and (left_has_o or re.search(_THETA, text)):
        return Condition(f"{plain_text(left)} = Theta({plain_text(right)})", ratios[relation])
    reading = _relation_text(left, relation, right)
    return Condition(reading, ratios[relation], is_exact=relation == "==")


def typed_names(texts: Iterable[str], names: Iterable[str]) -> set[str]:
    """Return the names in formulas or conditions, also those that cancel."""
    names = [*names]
    separators = "|".join([*RELATIONS.values(), f"^{_FIXED}"])
    found: set[str] = set()
    for side in (side for text in texts for side in re.split(separators, text)):
        with suppress(ConfigurationError):  # it is reported when the formula is read
            found |= names_in(side, names)
    return found


def _without_common_terms(left: sp.Expr, right: sp.Expr) -> tuple[sp.Expr, sp.Expr]:
    """Turn the sides of lam <= 1 - 1/n, whose orders say nothing, into those of 1/n <= p."""
    terms = sp.Add.make_args(left - right)
    negative = [-x for x in terms if x.could_extract_minus_sign()]
    if len(terms) == 2 and len(negative) == 1:
        return left - right + negative[0], negative[0]
    return left, right


def _read_fixed(text: str, names: Names) -> Condition:
    value = read_formula(text, names)
    if all(part.free_symbols for part in sp.fraction(value)):  # kappa fixes neither L nor mu
        return Condition(_FIXED + plain_text(value), (value, 1 / value))
    symbols = ", ".join(sorted(map(str, value.free_symbols))) or plain_text(value)
    return Condition(_FIXED + symbols, fixed=frozenset(value.free_symbols))


def _relation_text(left: sp.Expr, relation: str, right: sp.Expr) -> str:
    return f"{plain_text(left)} {relation.replace('==', '=')} {plain_text(right)}"
