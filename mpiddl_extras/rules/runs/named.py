"""What a name means where a rule is expected: a shipped rule, or else the rule of a variant."""

import re
from collections.abc import Sequence
from typing import NamedTuple

from mpiddl.architecture import architectures
from mpiddl.compression import Shapes
from mpiddl.compression.channels import parse_channel
from mpiddl.errors import ConfigurationError
from mpiddl.names.short_names import NAMED_VARIANTS
from mpiddl.problems import Problem
from mpiddl.recipes import recipes
from mpiddl.registry import fold_name, split_arguments
from mpiddl.rules import SHIPPED
from mpiddl.variant import Variant
from mpiddl.variant.spelling import part_position, split
from mpiddl_extras.rules.runs.choices import COMPRESSOR, GRAPH
from mpiddl_extras.rules.runs.derived import (
    derived_rule,
    function_from,
    shared_name_note,
    variant_of,
)
from mpiddl_extras.rules.runtime.isolation import RuleFunction
from mpiddl_extras.rules.runtime.names import STEP_SIZE_KEYS, ShippedRule, options_of


class NamedRule(NamedTuple):
    """A rule that was asked for by name, as plain values that rank 0 can send to the others."""

    name: str
    notes: tuple[str, ...]  # for the result
    source: str = ""  # of a variant's rule; the graph and the compressor are that variant's too
    step_size: float | None = None  # if the name gives one
    graph: str = ""
    compressor: str = ""

    @property
    def function(self) -> RuleFunction:
        """The rule itself."""
        return function_from(self.source) if self.source else ShippedRule.parse(self.name).function

    def notes_at(self, step_size: float | None) -> tuple[str, ...]:
        """Return the notes of a result at the step size that an argument gives, if any."""
        if step_size and self.step_size and step_size != self.step_size:
            return *self.notes, f"lr = {step_size:g} replaces the {self.step_size:g} in the name."
        return self.notes


def names_rule(text: str) -> bool:
    """Return whether a text spells the name of a shipped rule, with or without options.

    A part of a variant is a variant string if it has its value, as in ``qsgd:4``, or an option that
    the rule lacks.
    """
    name, _, arguments = text.partition(":")
    rule = {fold_name(known): rule for known, rule in SHIPPED.items()}.get(fold_name(name))
    if rule is None or len(split(text)) > 1:
        return False
    if not arguments or part_position(name) is None:
        return True
    keys = [key for key, _ in split_arguments(arguments)]
    return any(keys[:1]) and {*keys} <= {*STEP_SIZE_KEYS, *options_of(rule)}


def names_variant(text: str) -> bool:
    """Return whether a text names a variant or starts like one, and spells no rule."""
    return not names_rule(text) and starts_like_variant(text)


def starts_like_variant(text: str) -> bool:
    """Return whether a text may be a variant or a recipe, and is not just a rule's name."""
    if fold_name(text) in map(fold_name, SHIPPED) or text.endswith(".py"):
        return False
    prefix = re.split("[:/]", text)[0].strip()
    if prefix.lower() == "recipe" or " / " in text or recipes.resolve(prefix):
        return True
    return text in NAMED_VARIANTS or part_position(text.partition("/")[0]) is not None


def shipped_name(name: str, graph: str, compressor: str) -> NamedRule:
    """Return a shipped rule, with a note if the recipe of its name differs."""
    rule = ShippedRule.parse(name)
    note = shared_name_note(rule.name, graph, compressor)
    return NamedRule(name, (note,) if note else (), step_size=rule.step_size)


def training_hint(name: str) -> str:
    """Return a sentence to append if `Run` or the bench gives the name another meaning, else ""."""
    if recipes.resolve(name):
        return f" To train it, type recipe:{name}." if part_position(name) is not None else ""
    if name in NAMED_VARIANTS and Variant.parse(NAMED_VARIANTS[name]) != variant_of(name)[0]:
        return f" For the bench's row of this name, type '{NAMED_VARIANTS[name]}'."
    return ""


def is_written_out(name: str, variant: Variant) -> bool:
    """Return whether a name is its variant's full text, up to spaces, and so needs no note."""
    return "".join(name.split()) == "".join(str(variant).split())


def named_rule(name: str, workers: int, shapes: Shapes, graph: str, compressor: str) -> NamedRule:
    """Return what a name means. `graph` and `compressor` are the defaults of shipped rules."""
    if not names_variant(name):
        return shipped_name(name, graph, compressor)

    rule = derived_rule(name, workers, shapes)
    size = f" on {rule.dimension} parameters" if rule.dimension else ""
    first = "first " if ">" in str(rule.variant) else ""
    if is_written_out(name, rule.variant):
        note = f"The rule of {name}{size} has lr in place of its {first}step size."
    else:
        note = f"Here {name} is {rule.variant}{size}, with lr in place of its {first}step size."
    return NamedRule(
        name=name,
        notes=(note + training_hint(name),),
        source=rule.source,
        step_size=float(rule.step_size) if rule.is_step_size_typed else None,
        graph=rule.graph,
        compressor=str(rule.variant.channel.compressor),
    )


def named_rule_on(
    problem: Problem, name: str, graph: str, compressor: str, workers: Sequence[int] = ()
) -> NamedRule:
    """Return what a name means for a problem. A variant must run on all numbers of `workers`."""
    shapes = problem.layout.layer_shapes(slice(0, problem.layout.size))
    for count in workers or [problem.workers]:
        rule = named_rule(name, count, shapes, graph, compressor)
    return rule


def require_own_parts(
    rules: Sequence[object], graph: str | None, compressor: str | None, *, are_typed: bool = False
) -> None:
    """Refuse a graph or a compressor that no rule would use, since all are variants' rules.

    Unless the two `are_typed`, their default values count as not given.
    """
    variants = [rule for rule in rules if isinstance(rule, NamedRule) and rule.source]
    if len(variants) < len(rules):
        return

    for rule in variants:
        if graph and (are_typed or graph != GRAPH):
            if str(architectures.parse(f"gossip:{graph}")) != f"gossip:{rule.graph}":
                raise _override_error(rule, "graph", graph)
        if compressor and (are_typed or compressor != COMPRESSOR):
            if str(parse_channel(compressor)) != rule.compressor:
                raise _override_error(rule, "compressor", compressor)


def _override_error(rule: NamedRule, option: str, value: str) -> ConfigurationError:
    variant, with_options = variant_of(rule.name)
    recipe, _, options = with_options.partition(":")

    example = f"which in full is '{variant}'"
    if recipe and option in recipes.parameters(recipe) and "," not in value:
        if option not in recipes.given_options(with_options):
            example = f"as in 'recipe:{with_options}{',' if options else ':'}{option}={value}'"
    return ConfigurationError(
        f"{rule.name} sets all parts of a variant, so it would not use the {option} {value}: put "
        f"that in the name, {example}"
    )
