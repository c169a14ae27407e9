"""The rules of a comparison: the user's, the shipped ones by name, and their swept options."""

import os
from collections.abc import Collection, Iterable, Mapping
from functools import partial
from itertools import product
from math import prod
from pathlib import Path
from typing import NamedTuple

from numpy import isscalar

from mpiddl.errors import ConfigurationError
from mpiddl.rules import SHIPPED
from mpiddl.system.validation import (
    MAX_SIMULATED_RANKS,
    require_at_most,
    require_integer,
    require_number,
)
from mpiddl_extras.rules.runs.named import NamedRule, names_rule, names_variant, require_own_parts
from mpiddl_extras.rules.runtime.isolation import RuleFunction
from mpiddl_extras.rules.runtime.names import function_of as function_of
from mpiddl_extras.rules.runtime.names import name_of as name_of
from mpiddl_extras.rules.runtime.names import options_of as options_of
from mpiddl_extras.rules.runtime.names import unknown_rule_message

MAX_ROWS = 10_000  # of a comparison; each takes a second or more
# What a sweep can set besides a rule's own options. A rule that has one of this name comes first.
SWEPT_FOR_ONE = ("lr", "compressor", "graph")  # as RULE.OPTION
SWEPT_FOR_ALL = ("lr", "workers")


class Candidate(NamedTuple):
    """A row of a comparison: a rule at one combination of the swept options."""

    name: str
    family: str  # the name without those options, which the rows of one rule share
    function: RuleFunction
    swept: tuple[str, ...]
    workers: int | None  # None unless it is swept, as are the next three
    step_size: float | None
    compressor: str | None
    graph: str | None
    named: NamedRule | None = None  # if it was asked for by name


def names_shipped_rule(file: Path | None) -> bool:
    """Return whether a command's FILE names a shipped rule or a variant. A real file is first.

    A single word that is neither raises ConfigurationError.
    """
    if file is None or os.path.isfile(file):
        return False

    name = str(file)
    if names_variant(name):
        return True
    if names_rule(name) and ":" in name:
        return True
    if name not in SHIPPED and name == file.stem and not os.path.lexists(file):
        raise ConfigurationError(f"no file has this name; {unknown_rule_message(name)}")
    return name in SHIPPED


def is_shipped(function: RuleFunction) -> bool:
    """Return whether a function is a shipped rule, at any options."""
    if isinstance(function, partial):
        return is_shipped(function.func)
    return any(function is shipped for shipped in SHIPPED.values())


def _label(name: str, options: Mapping[str, object]) -> str:
    shown = [f"{option}={value!s}" for option, value in options.items() if isscalar(value)]
    return f"{name}({', '.join(shown)})" if shown else name


def _distinct(name: str, taken: Collection[str]) -> str:
    if name not in taken:
        return name
    number = 2
    while f"{name} ({number})" in taken:
        number += 1
    return f"{name} ({number})"


def _swept(
    name: str, function: RuleFunction, sweep: Collection[str], for_all: Collection[str]
) -> dict[str, str]:
    """Return the key of the sweep for each option that it sets in a rule."""
    own = options_of(function)
    keys = {option: option for option in [*own, *for_all] if option in sweep}
    for option in [*own, *SWEPT_FOR_ONE]:
        if (key := f"{name}.{option}") in sweep:
            keys[option] = key
    return keys


def _candidate(
    name: str, family: str, function: RuleFunction, swept: Mapping[str, object]
) -> Candidate:
    """Return the row of a rule at these values of the swept options."""
    own = {option: swept[option] for option in options_of(function) if option in swept}
    other = {option: swept[option] for option in swept if option not in own}

    workers = None
    if "workers" in other:
        workers = require_integer("workers", other["workers"], 1)
        require_at_most(workers, MAX_SIMULATED_RANKS, "workers")

    return Candidate(
        name=name,
        family=family,
        function=partial(function, **own) if own else function,
        swept=tuple(swept),
        workers=workers,
        step_size=require_number("lr", other["lr"], strict=True) if "lr" in other else None,
        compressor=str(other["compressor"]) if "compressor" in other else None,
        graph=str(other["graph"]) if "graph" in other else None,
    )


def _check_sweep(
    sweep: Mapping[str, Collection[object]], keys_by_rule: list[dict[str, str]]
) -> None:
    """Raise ConfigurationError if a key belongs to no rule, or if there would be too many rows."""
    unused = set(sweep)
    rows = 0
    for keys in keys_by_rule:
        unused -= set(keys.values())
        rows += prod(len(sweep[key]) for key in keys.values())

    if unused:
        raise ConfigurationError(
            f"no rule has the option {min(map(str, unused))}: sweep workers, lr, or a parameter "
            "that follows lr. For one rule, write RULE.OPTION, as in sgd.lr, choco.compressor or "
            "d_psgd.graph"
        )
    if rows > MAX_ROWS:
        raise ConfigurationError(
            f"the sweep has {rows:,} combinations, and the limit is {MAX_ROWS:,}: use fewer values"
        )


def _with_name(candidate: Candidate, named: NamedRule) -> Candidate:
    """Return a row with what its name says: notes, and perhaps a step size."""
    require_own_parts([named], candidate.graph, candidate.compressor, are_typed=True)
    if (named.source or ":" in named.name) and candidate.swept:
        note = f"The sweep sets {', '.join(candidate.swept)} for {named.name}."
        named = named._replace(notes=(*named.notes, note))
    return candidate._replace(named=named, step_size=candidate.step_size or named.step_size)


def swept_workers(sweep: Mapping[str, Collection[object]]) -> list[int]:
    """Return the numbers of workers on which a variant must be able to run, if they are swept."""
    counts = [require_integer("workers", count, 1) for count in sweep.get("workers", ())]
    require_at_most(max(counts, default=0), MAX_SIMULATED_RANKS, "workers")
    return counts


def candidates(
    rules: Iterable[tuple[str | None, RuleFunction | NamedRule | str]],
    sweep: Mapping[str, Collection[object]],
) -> list[Candidate]:
    """Return the rules under distinct names, each at all values of those swept options it has."""
    given = list(rules)
    functions = [
        (name or rule.name, rule.function)
        if isinstance(rule, NamedRule)
        else (name, function_of(rule))
        for name, rule in given
    ]
    own_options = {option for _, function in functions for option in options_of(function)}
    for_all = [option for option in SWEPT_FOR_ALL if option not in own_options]
    keys_by_rule = [_swept(name or name_of(rule), rule, sweep, for_all) for name, rule in functions]
    _check_sweep(sweep, keys_by_rule)

    found: dict[str, Candidate] = {}
    families: set[str] = set()
    for (_, rule), (name, function), keys in zip(given, functions, keys_by_rule, strict=True):
        fixed = function.keywords if isinstance(function, partial) and name is None else {}
        name = name or name_of(function)
        family = _distinct(_label(name, fixed), families)
        families.add(family)

        for values in product(*(sweep[key] for key in keys.values())):
            swept = dict(zip(keys, values, strict=True))
            label = _distinct(_label(name, fixed | swept), found)
            row = _candidate(label, family, function, swept)
            found[label] = _with_name(row, rule) if isinstance(rule, NamedRule) else row
    return [*found.values()]
