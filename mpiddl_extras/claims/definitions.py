"""A paper's own symbols, defined in ours: K := H, M := n, T := T/H.

All definitions apply at once. On the right, one of our symbols always has our meaning, so that two
letters can be swapped. Any other symbol there is one that the paper defines.

No definition is ignored. Each is one of three kinds:

a renaming  K := H, or H := L where the paper's H is not ours. It is substituted.
a setting   H := sqrt(T). It becomes the condition H = sqrt(T), and is read only as that.
unclear     K := sqrt(T). It seems to set something, but does not say what. The answer is OPEN.
"""

import re
from collections.abc import Collection, Iterable
from graphlib import CycleError, TopologicalSorter
from typing import NamedTuple

import sympy as sp

from mpiddl.errors import ConfigurationError
from mpiddl_extras.claims.conditions import typed_names
from mpiddl_extras.claims.formulas import Names, names_in, plain_text, read_formula, read_name
from mpiddl_extras.claims.monomials import p, q
from theory.symbols import L, T, delta, gam, mu, n

DEFINES = ":="
STEP_SYNONYMS = ("gamma", "eta")
_ASYMPTOTIC = r"^\s*(Θ|Ω|\\?Theta|\\?Omega)(?=\s*[({\\])"  # only a setting tells them from O
_MAX_NODES = 40  # of a value; definitions that build on each other can double it each time


class Definitions(NamedTuple):
    """The definitions of a claim, by their kind."""

    renamings: dict[str, sp.Expr]
    settings: list[str]  # as conditions
    unclear: list[str]  # each with the reason
    possible_settings: list[str]  # the renamed symbols that could also have been set


def read_definitions(
    texts: Iterable[str], ours: Names, settable: Collection[str], formula: str, others: list[str]
) -> Definitions:
    """Read the definitions that go with a formula and with `others`, the conditions.

    `settable` are those of our names that stand for a quantity of the claim's problem.
    """
    typed = [(read_name(left), right) for left, _, right in (x.partition(DEFINES) for x in texts)]
    typed_values = [(name, re.sub(_ASYMPTOTIC, "O", right)) for name, right in typed]
    values = _values(typed_values, ours)
    names = {**ours, **values}

    # A name is also used through its square, its synonyms, and other definitions.
    in_formula = typed_names([formula], names)
    used = in_formula | typed_names(others, names)
    used |= typed_names([right for _, right in typed_values], names) - ours.keys()
    used |= {name for name in values if f"{name}2" in used}
    used |= {"gam"} if used & {*STEP_SYNONYMS} else set()

    found = Definitions({}, [], [], [])
    for name, right in dict(typed).items():
        value = values[name]
        rest = {x: names[x] for x in names if x != name and (x in values or x in used)}
        is_ours = name in settable and not _is_second_step_size(name, values, in_formula, rest)

        if is_ours and not ours[name].free_symbols <= value.free_symbols:
            has_new_name = any(x.free_symbols == ours[name].free_symbols for x in rest.values())
            has_new_name |= ours[name] == T and any(_is_count(x) for x in rest.values())
            in_other_letters = [rest[x] for x in in_formula - {name}]
            if not (name in used or has_new_name) or not _is_letter(value, ours, in_other_letters):
                found.settings.append(f"{name} = {right.strip()}")
                continue
            if not has_new_name:
                found.possible_settings.append(name)

        found.renamings[name] = value
        if reason := _why_unclear(value, ours, is_used=name in used or name in ours):
            found.unclear.append(f"'{name} := {plain_text(value)}' {reason}")
    return found


def _is_count(value: sp.Expr) -> bool:
    """Return whether a value counts steps, rounds or gradients, as T / H does."""
    return bool(value.has(T) and not value.diff(T).has(T))


def _is_letter(value: sp.Expr, ours: Names, in_formula: list[sp.Expr]) -> bool:
    """Return whether a value is a quantity with a name, for which the formula has no other letter.

    In sqrt(H/T), H := n gives the workers the letter H. In sqrt(H/(nT)), they already have one.
    """
    if _is_count(value):
        return not any(x.has(T) for x in in_formula)
    if len(value.free_symbols) == 1 and value.has(p, q, delta):  # papers have many forms of these
        return not any(x.free_symbols == value.free_symbols for x in in_formula)
    return not value.is_number and value in ours.values() and value not in in_formula


def _is_second_step_size(name: str, values: Names, in_formula: set[str], rest: Names) -> bool:
    """Return whether eta or gamma is not our step size, which has another letter."""
    letters = {x for x, value in rest.items() if value.has(gam)}
    is_apart = name in in_formula or values[name] == 1 or letters & values.keys()
    return bool(name in STEP_SYNONYMS and letters and is_apart)


def _why_unclear(value: sp.Expr, ours: Names, *, is_used: bool) -> str:
    """Return why a definition is more than a renaming, or nothing."""
    if value.has(T) and not _is_count(value):
        return "changes with T, as a period or a step size may"
    if not value.has(gam) and value.xreplace({L: 2 * L, mu: 2 * mu}) == value / 2:
        return "has the unit of a step size"
    if not is_used and value not in (*ours.values(), n * T):
        return "defines a symbol that the claim does not use"
    return ""


def _values(definitions: list[tuple[str, str]], ours: Names) -> dict[str, sp.Expr]:
    """Return the value of each defined name."""
    # Read a definition after those that it uses.
    new_names = {name for name, _ in definitions} - ours.keys()
    sorter: TopologicalSorter[str] = TopologicalSorter()
    for name, right in definitions:
        sorter.add(name, *sorted(names_in(right, [*ours, *sorted(new_names)]) & new_names))
    try:
        order = [*sorter.static_order()]
    except CycleError as error:
        raise ConfigurationError(
            f"the definitions of {', '.join(error.args[1][1:])} are circular; define each by "
            f"{', '.join(ours)}"
        ) from None

    values: dict[str, sp.Expr] = {}
    for name, right in sorted(definitions, key=lambda definition: order.index(definition[0])):
        value = read_formula(right, {**values, **ours})
        if values.setdefault(name, value) != value:
            raise ConfigurationError(f"{name} is defined twice, as {values[name]} and as {value}")
        _require_supported(name, value)
    return values


def _require_supported(name: str, value: sp.Expr) -> None:
    if len([*sp.preorder_traversal(value)]) > _MAX_NODES:
        raise ConfigurationError(f"the definition of {name} is too long; simplify it")
    if value.is_nonpositive:
        raise ConfigurationError(
            f"{name} must be positive, and {value} is not; for zeta = 0, give 'iid'"
        )
