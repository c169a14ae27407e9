"""The row of the table of rates that a name stands for, and where the named method differs."""

import inspect
import re
import shlex
from contextlib import suppress
from dataclasses import replace
from math import isfinite
from typing import Any, NamedTuple

import sympy as sp

from bench.predictions.table_rows import asynchronous_row
from bench.rates.methods import WORKERS
from mpiddl.errors import ConfigurationError
from mpiddl.recipes import recipes
from mpiddl.registry import closest_name, fold_name
from mpiddl.rules import SHIPPED
from mpiddl.variant import Variant
from mpiddl_extras.claims.monomials import p
from mpiddl_extras.claims.subjects import STEP_THEN_GOSSIP, SUBJECTS, Subject, with_shards
from mpiddl_extras.rules.runs.derived import variant_of
from mpiddl_extras.rules.runs.lookup.matching import (
    EQUAL_VARIANTS,
    described_algorithm,
    keeps_model_whole,
    matching_theorem,
)
from mpiddl_extras.rules.runs.named import starts_like_variant
from theory.communication.mixing import measured_lam
from theory.curves.algorithm import Algorithm
from theory.curves.coverage import UNCOVERED, NoTheorem
from theory.curves.guarantees import select_for_any_order, select_theorem
from theory.rates.orders import zeta
from theory.symbols import delta

_MANY_WORKERS = 64  # on few workers, a sparse graph can happen to be complete
_ROUNDING = 1e-12  # of a graph's eigenvalues
_WITHOUT_GRAPH = {"dpsgd-nonconvex-atc": "Synchronous SGD", "local-gossip-drift": "Local SGD"}


class NamedMethod(NamedTuple):
    """A row, with what its theorems and runs do not say of the method that was typed."""

    subject: Subject
    limits_lead: bool = True  # of one worker over another
    is_row: bool = False  # whether the name is the row's own
    averages_exactly: bool = False  # on a graph, although the row has none
    broken_condition: str = ""  # of the row's theorem
    is_bare_name: bool = False  # of a recipe or rule: it stands for a method, not for its defaults
    runs_differ_in: tuple[sp.Symbol, ...] = ()  # the row's runs do not show their effect on it
    is_directed: bool = False  # whether its graph may be, which the row's is not


def method_named(name: str) -> NamedMethod:
    """Return what a row's, rule's, recipe's or variant's name means, or ConfigurationError."""
    # The part of a row's name after a comma or in brackets may be left out.
    typed = fold_name(re.sub(r" \((choco|a loose bound)\)$|\*$", "", name.strip().lower()))
    for row, subject in SUBJECTS.items():
        if typed in map(fold_name, (row, row.partition(",")[0])):
            return NamedMethod(subject, not subject.variant.startswith("asp"), is_row=True)

    known = _bare_names()
    bare_name = known.get(fold_name(name.removeprefix("recipe:")), "")
    is_recipe = name.startswith("recipe:") or bare_name not in EQUAL_VARIANTS
    if is_recipe:
        text = f"recipe:{bare_name}" if bare_name in recipes else name
    else:
        text = EQUAL_VARIANTS[bare_name]

    try:
        if not starts_like_variant(text):
            raise NoTheorem(UNCOVERED)
        method = _method_of(variant_of(text)[0], is_bare_name=bool(bare_name))
        return method if is_recipe or bare_name not in recipes else _as_published(method, bare_name)
    except NoTheorem as error:
        reason = "" if str(error) == UNCOVERED else f" ({error})"
        remedy = ""
        if bare_name or starts_like_variant(text):
            argument = shlex.quote(bare_name if bare_name and ":" not in name else name)
            remedy = (
                f"`python -m mpiddl theory prove {argument}` tries to derive a bound and its order "
                f"from the method's code, and `theory show {argument}` prints any written theorem. "
            )
        elif closest := closest_name(name, [*SUBJECTS, *known]):
            remedy = f"Did you mean {known.get(closest, closest)!r}? "
        raise ConfigurationError(
            f"{name!r} belongs to no row of the table of rates{reason}. {remedy}The rows are: "
            f"{'; '.join(SUBJECTS)}"
        ) from None


def _as_published(method: NamedMethod, name: str) -> NamedMethod:
    """Correct the method of a rule by the recipe of its name, which has the paper's update."""
    variant = variant_of(f"recipe:{name}")[0]
    algorithm = described_algorithm(variant, WORKERS)
    if algorithm.mixes_first:
        return method._replace(subject=replace(SUBJECTS["Gossip"], borrows=True))
    return method._replace(is_directed=algorithm.architecture == "push_sum")


def _bare_names() -> dict[str, str]:
    """Return the rules and recipes by their folded names, and by those in a recipe's docstring."""
    known: dict[str, str] = {}
    for recipe in recipes:
        docstring = inspect.getdoc(recipes[recipe]) or ""
        for names in re.findall(r"Also called ([^.]*)\.", docstring):
            known |= dict.fromkeys(map(fold_name, re.split(r",|\sor\s", names)), recipe)
    return known | {fold_name(name): name for name in (*recipes, *SHIPPED)}


def _method_of(variant: Variant, *, is_bare_name: bool) -> NamedMethod:
    if is_bare_name and variant.architecture.has_servers and variant.timing_dependent:
        architecture: Any = variant.architecture  # the papers have one server
        variant = replace(variant, architecture=replace(architecture, servers=1))
    algorithm = described_algorithm(variant, WORKERS)
    if algorithm.group > 1:
        raise NoTheorem("the rows have no groups")
    if algorithm.asynchronous:
        return _asynchronous_method(variant, algorithm)

    theorem, _ = select_theorem(algorithm, replicated=False)
    if theorem in _WITHOUT_GRAPH and _averages_exactly(variant, algorithm):
        return NamedMethod(SUBJECTS[_WITHOUT_GRAPH[theorem]], averages_exactly=True)
    candidates = (STEP_THEN_GOSSIP, *SUBJECTS.values())
    subject = next((x for x in candidates if x.rate.theorem == theorem), None)
    if subject is None:
        raise NoTheorem(UNCOVERED)

    broken_condition = ""
    try:
        matching_theorem(variant, WORKERS)
    except NoTheorem as error:
        broken_condition = str(error)

    return NamedMethod(
        subject,
        broken_condition=broken_condition,
        is_bare_name=is_bare_name,
        runs_differ_in=() if is_bare_name else _runs_differ_in(algorithm),
    )


def _asynchronous_method(variant: Variant, algorithm: Algorithm) -> NamedMethod:
    is_whole = keeps_model_whole(variant, algorithm)
    if not is_whole and algorithm.architecture not in ("ps", "allreduce"):
        raise NoTheorem("the rows of asynchronous gossip have one bucket")
    select_for_any_order(algorithm, replicated=False)  # raises for what no row has

    limits_lead = isfinite(algorithm.staleness)
    subject = SUBJECTS[asynchronous_row(algorithm)]
    return NamedMethod(subject if is_whole else with_shards(subject), limits_lead)


def _averages_exactly(variant: Variant, algorithm: Algorithm) -> bool:
    """Return whether one step of gossip gives every worker the mean model."""
    if measured_lam(*algorithm.mixing) > _ROUNDING:
        return False
    with suppress(ConfigurationError):  # a graph from a file has only one size
        algorithm = described_algorithm(variant, _MANY_WORKERS)
    return measured_lam(*algorithm.mixing) <= _ROUNDING


def _runs_differ_in(algorithm: Algorithm) -> tuple[sp.Symbol, ...]:
    """Return the symbols on which a variant's error need not depend as in its row's runs."""
    if algorithm.uplink.lossless:
        return ()

    # Different data cost nothing if the compressor loses nothing, or commutes with the mean.
    constants = algorithm.omega_delta()
    is_exact = constants.get("delta") == 1 or constants.get("omega") == 0
    is_linear = algorithm.is_averaging and algorithm.uplink.options.get("mask") == "shared"
    on_data = (zeta,) if is_exact or is_linear else ()

    # The runs of compressed gossip choose their consensus step size by p and delta.
    return (*on_data, p, delta) if algorithm.is_gossip else on_data
