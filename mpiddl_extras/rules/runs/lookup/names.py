"""The answer for each kind of name: a shipped rule, a written theorem or a variant."""

import ast
import inspect
import shlex
from dataclasses import replace

import sympy as sp

from mpiddl.errors import ConfigurationError
from mpiddl.names.mentions import mentions_of
from mpiddl.recipes import recipes
from mpiddl.registry import closest_name
from mpiddl.rules import SHIPPED
from mpiddl.system.validation import require_at_most, require_integer
from mpiddl.variant import Variant
from mpiddl.variant.spelling import split
from mpiddl_extras.rules.runs.choices import COMPRESSOR, GRAPH
from mpiddl_extras.rules.runs.derived import NoRuleError, derived_rule, variant_of
from mpiddl_extras.rules.runs.derived.writing import SHAPES
from mpiddl_extras.rules.runs.lookup.asynchrony import arrival_order_lines, central_orders
from mpiddl_extras.rules.runs.lookup.matching import (
    described_algorithm,
    equal_variant,
    keeps_model_whole,
    matching_theorem,
)
from mpiddl_extras.rules.runs.lookup.result import AlgorithmTheory
from mpiddl_extras.rules.runs.named import (
    is_written_out,
    names_rule,
    names_variant,
    shipped_name,
    training_hint,
)
from mpiddl_extras.rules.runtime.names import ShippedRule
from theory.catalogue import THEOREMS
from theory.curves.coverage import UNCOVERED, NoTheorem
from theory.curves.guarantees import select_for_any_order
from theory.statement import Assumption
from theory.symbols import G2, omega, sigma2, symbol

MAX_WORKERS = 1024  # a graph's constants come from its dense matrix
# The values at which a theorem's local steps, delay, momentum, gossip or compression are absent.
ABSENT = {"H": 1, "tau": 0, "mom": 0, "lam": 0, "delta": 1}
# An architecture without a synchronous form is shown under the one synchronization that it takes.
ASYNCHRONOUS_ONLY = "pairwise"


def look_up(name: str, workers: int) -> AlgorithmTheory:
    """Return the value of `theory_of`."""
    workers = require_integer("workers", workers, 1)
    require_at_most(workers, MAX_WORKERS, "workers", "put a larger n into the bound itself")
    require_known(name)
    if name in SHIPPED or (names_rule(name) and name not in THEOREMS):
        return _of_shipped_rule(name, workers)
    if name not in THEOREMS:
        return _of_variant(name, workers)

    recipe = recipes.resolve(name)
    note = f"Here {name} is the written theorem; for the recipe, type recipe:{recipe}."
    return AlgorithmTheory(name, notes=(note,) if recipe else (), theorem=THEOREMS[name])


def require_known(name: str) -> None:
    """Raise ConfigurationError for what is no rule, no theorem and not the start of a variant."""
    if not isinstance(name, str):
        raise ConfigurationError(f"expected a name, got {name!r}; prove_rule takes a function")
    if name in SHIPPED or name in THEOREMS or names_variant(name):
        return

    if name.endswith(".py"):
        raise ConfigurationError(
            f"expected a name; for a file, use `python -m mpiddl theory prove {shlex.quote(name)}`"
        )
    if names_rule(name) and ":" in name:
        ShippedRule.parse(name)
        return

    closest = closest_name(name, [*SHIPPED, *recipes, *THEOREMS])
    mentions = mentions_of(name, closest, SHIPPED)
    hint = f" (did you mean {closest!r}?)" if closest and not mentions else ""
    raise ConfigurationError(
        f"unknown rule, recipe or theorem {name!r}{hint}. {mentions}`python -m mpiddl theory list` "
        "and `python -m mpiddl bench list` show the names"
    )


def _of_variant(name: str, workers: int) -> AlgorithmTheory:
    if name == ASYNCHRONOUS_ONLY:
        name = f"{name}:ring"  # its theorem is the same on every graph
    if name.startswith(f"{ASYNCHRONOUS_ONLY}:") and len(split(name)) == 1:
        name = f"asp / {name}"

    variant, _ = variant_of(name)
    note = f"Here {name} is {variant}.{training_hint(name)}"
    notes = () if is_written_out(name, variant) else (note,)
    try:
        rule = derived_rule(name, workers, SHAPES)
        size = (f"The rule is for {rule.dimension} parameters.",) if rule.dimension else ()
        found = AlgorithmTheory(name, (*notes, *size), rule=rule.source)
    except NoRuleError as error:
        found = AlgorithmTheory(name, notes, why_no_rule=error.reason)
    return _with_theorem(found, variant, workers)


def _of_shipped_rule(name: str, workers: int) -> AlgorithmTheory:
    notes = shipped_name(name, GRAPH, COMPRESSOR).notes
    rule = ShippedRule.parse(name)
    found = AlgorithmTheory(name, notes, rule=_source_with_imports(rule))
    try:
        variant = equal_variant(rule)
    except NoTheorem as reason:
        return replace(found, why_no_theorem=str(reason))

    options = "these options" if rule.options else "its defaults"
    note = f"At {options} and lr = 0.1, the rule {rule.name} runs as {variant}."
    return _with_theorem(replace(found, notes=(*notes, note)), variant, workers)


def _source_with_imports(rule: ShippedRule) -> str:
    """Return a file that defines a shipped rule, and imports what that uses of its module."""
    function = SHIPPED[rule.name]
    source = inspect.getsource(function)
    used = {node.id for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Name)}
    if helpers := sorted(used & function.__globals__.keys()):
        source = f"from {function.__module__} import {', '.join(helpers)}\n\n{source}"
    if not rule.options:
        return source

    options = ", ".join(f"{key}={value!r}" for key, value in rule.options.items())
    binding = f"{rule.name} = partial({rule.name}, {options})"
    return f"from functools import partial\n\n{source}\n{binding}\n"


def _explained(reason: str, variant: Variant) -> str:
    """Replace a reason that names no part by one with those that differ from synchronous SGD."""
    if reason != UNCOVERED:
        return reason
    pairs = zip(split(str(variant)), split(str(Variant.parse("bsp"))), strict=True)
    parts = [part.strip() for part, plain in pairs if part != plain]
    return f"none of the catalogue is known to cover {' with '.join(parts)}"


def _with_theorem(found: AlgorithmTheory, variant: Variant, workers: int) -> AlgorithmTheory:
    try:
        theorem, values = matching_theorem(variant, workers)
    except NoTheorem as reason:
        return replace(found, why_no_theorem=_explained(str(reason), variant))

    # A graph that averages exactly on these workers need not do so on more, so it keeps its gap.
    case = {symbol(x): sp.Integer(value) for x, value in ABSENT.items() if values.get(x) == value}
    if "lam" in values and hasattr(variant.architecture, "graph"):
        case.pop(symbol("lam"), None)
        values["p"] = 1 - values["lam"]

    # The stochastic gradients of this theorem are the messages.
    if Assumption.LEAD in theorem.assumes and str(variant.channel.compressor) != "identity":
        case |= {sigma2: sigma2 + omega * G2, G2: (1 + omega) * G2}

    if "mu" in values:
        note = "The step sizes fix mu = 1 / (lr a). The loss must be at least that strongly convex."
        found = replace(found, notes=(*found.notes, note))

    algorithm = described_algorithm(variant, workers)
    if Assumption.GRADIENT_WEIGHTS in theorem.assumes:
        _, case = select_for_any_order(algorithm, replicated=False)
        values |= {str(x): float(value) for x, value in case.items()}

    if algorithm.group > 1:
        note = (
            f"The theorem's worker is a group of {algorithm.group}, so n = {algorithm.senders}. "
            "Its loss and its gradient are the means of its members', and constants such as L, "
            "sigma2 and zeta2 are those of these means."
        )
        found = replace(found, notes=(*found.notes, note))

    # The best orders come first, but that for equal data needs one server and one bucket.
    is_whole = keeps_model_whole(variant, algorithm)
    orders = tuple(central_orders(algorithm, is_whole))
    best = orders if is_whole else orders[-1:]
    remarks = (*(line for line in orders if line not in best), *arrival_order_lines(algorithm))
    found = replace(found, _best_orders=best)
    return replace(found, theorem=theorem, values=values, case=case, _remarks=remarks)
