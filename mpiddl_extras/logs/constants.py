"""Parse and validate the constants given as NAME=VALUE.

The names, meanings and ranges are those of `theory.symbols`.
"""

import math
import re
from collections.abc import Iterable, Mapping, Sequence
from difflib import get_close_matches

from theory import catalogue
from theory.common.errors import InputError
from theory.common.evaluation import CompiledExpression, with_tolerance
from theory.symbols import LOCALS, MEANING, RANGE, tauC, workers
from theory.theorem import Theorem

MEANINGS = {**MEANING, "f_star": "the minimum of the loss", "lr": "the step size of a variant"}
ALIASES = {
    "gamma": "gam",
    "step_size": "gam",
    "lambda": "lam",
    "momentum": "mom",
    "workers": "n",
    "fstar": "f_star",
    "f*": "f_star",
    "epsilon": "eps",
}
CONSTANTS_OF_ORDERS = {  # letters of the printed orders, in lower case, and what to set instead
    **dict.fromkeys(("p", "spectral_gap"), "lam, which is 1 minus the spectral gap p"),
    "q": "omega, which is q - 1",
    "sigma": "sigma2, which is its square",
    "zeta": "zeta2, which is its square",
    "g": "G2, which is its square",
}
MAX_ABS = 1e30
MAX_VALUES = {"H": 1e5, "m": 100}  # local steps, and the period of a graph


def _suggestion(name: str, known: Iterable[str]) -> str:
    close = get_close_matches(name, list(known))
    return f" Did you mean {' or '.join(close)}?" if close else ""


def find_theorem(name: str) -> Theorem:
    """Return the theorem with this name, in any letter case."""
    for theorem in catalogue.THEOREMS.values():
        if theorem.name.lower() == name.strip().lower().replace("_", "-"):
            return theorem
    hint = _suggestion(name, catalogue.THEOREMS)
    raise InputError(f"unknown theorem {name!r}.{hint} See: python -m mpiddl theory list")


def describe(names: Iterable[str]) -> str:
    """Return the names of constants with their meanings."""
    return ", ".join(f"{name} ({MEANINGS[name]})" for name in names)


def number(text: str) -> float:
    """Parse 0.01, 1e-2, 1/100 or 1%."""
    top, slash, bottom = text.replace("\u2212", "-").removesuffix("%").partition("/")
    try:
        return float(top) / (float(bottom) if slash else 1) / (100 if text.endswith("%") else 1)
    except ValueError, ZeroDivisionError:
        raise InputError(f"{text!r} is not a number. Write 0.01, 1e-2, 1/100 or 1%") from None


def parse_constants(arguments: Sequence[str]) -> dict[str, float]:
    """Parse NAME=VALUE pairs, separated by spaces or commas."""
    text = re.sub(r"\s*=\s*", "=", " ".join(arguments))
    values: dict[str, float] = {}
    for pair in filter(None, re.split(r"\s+|[,;](?!\d)", text)):
        name, equals, value = pair.partition("=")
        if not equals:
            raise InputError(f"--set takes NAME=VALUE, such as L=1, but got {pair!r}")
        matches = [known for known in MEANINGS if known.lower() == name.lower()]
        name = matches[0] if len(matches) == 1 else ALIASES.get(name.lower(), name)
        if name in values and values[name] != number(value):
            raise InputError(f"{name!r} is set twice, to different values. Keep one")
        values[name] = number(value)
    return validate(values)


def validate(values: Mapping[str, float]) -> dict[str, float]:
    """Return the constants, with counts as integers; InputError if one is unknown or impossible."""
    result = dict(values)
    for name, value in values.items():
        if name not in MEANINGS:
            related = CONSTANTS_OF_ORDERS.get(name.lower())
            hint = f" Did you mean {related}?" if related else _suggestion(name, MEANINGS)
            raise InputError(
                f"unknown constant {name!r}.{hint} See: python -m mpiddl theory show THEOREM"
            )

        low = -MAX_ABS if name == "f_star" else 0
        high = MAX_VALUES.get(name, MAX_ABS)
        if not (math.isfinite(value) and low <= value <= high):
            raise InputError(f"{name} must be between {low:g} and {high:g}, got {value:g}")
        if name != "f_star" and 0 < value < 1 / MAX_ABS:
            raise InputError(f"{name}={value:g} is below the limit of {1 / MAX_ABS:g}. Rescale it")
        if name in LOCALS and LOCALS[name].is_integer:
            if value != int(value):
                raise InputError(f"{describe([name])} must be an integer, got {value:g}")
            result[name] = int(value)

    # The symbols' own ranges, some of which relate two constants.
    for name in values:
        for fact in RANGE.get(name, ()):
            holds = CompiledExpression(name, with_tolerance(fact))
            if set(holds.symbol_names) <= set(values) and not holds(values):
                given = ", ".join(f"{x}={values[x]:g}" for x in holds.symbol_names)
                raise InputError(f"the condition {fact} is violated by {given}")
    return result


def number_of_workers(values: Mapping[str, float]) -> int | None:
    """Return n if the constants tell it. Each worker of the library has one gradient in flight."""
    in_flight = values[tauC.name] + 1 if tauC.name in values else 0
    return math.ceil(values.get(workers.name) or values.get("n") or in_flight) or None


def with_gam_for_lr(
    theorem: Theorem, values: Mapping[str, float], n: int | None
) -> tuple[dict[str, float], list[str]]:
    """Return the constants with the theorem's gam in place of a variant's `lr`, and notes on it."""
    converted = dict(values)
    if "lr" not in converted:
        return converted, []

    gam = theorem.units.gam(converted.pop("lr"), n or 1)
    notes = []
    if theorem.units.divides_lr and n:
        notes.append(f"gam = lr / n = {gam:.6g} for n = {n}; for a server of your own, give gam")
    elif theorem.units.divides_lr:
        notes.append("lr is taken as gam, which is wrong for several workers of mpiddl: add n=...")

    if not math.isclose(converted.setdefault("gam", gam), gam):
        raise InputError(
            f"'gam' is set twice, to different values: lr gives gam={gam:g}. Keep one of them"
        )
    return validate(converted), notes
