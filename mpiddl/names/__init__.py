"""What a name means where a variant is expected. Every entry point asks `resolve`.

A name can be that of a recipe and of something else, as ``gtopk`` is also a compressor's. The first
meaning in its row applies, and ``recipe:NAME`` is always the recipe:

    `Run`, `Trainer`                    component, recipe
    `launch`, `DistributedOptimizer`    rung, component other than an optimizer, recipe
    the bench                           short name, recipe, component

Training refuses a component's name if the recipe would add error feedback, a synchronization or an
architecture to it.

short_names.py has the bench's short names, and mentions.py finds where an unknown name is cited.
"""

import re
from enum import Enum, auto
from typing import NamedTuple, NoReturn

from mpiddl.errors import ConfigurationError
from mpiddl.names.short_names import NAMED_VARIANTS
from mpiddl.recipes import recipes
from mpiddl.registry import closest_name, fold_name, split_arguments
from mpiddl.system.validation import require_at_most
from mpiddl.variant import Variant
from mpiddl.variant.spelling import MAX_LENGTH, OPTIMIZER, REGISTRIES, part_position, split
lazy from mpiddl.names.mentions import mentions_of
lazy from mpiddl.recipes.ladder import RUNGS
lazy from mpiddl.rules import SHIPPED


class EntryPoint(Enum):
    """Where a name was typed."""

    LIBRARY = auto()  # `Run` and `Trainer`
    PYTORCH = auto()  # `launch` and `DistributedOptimizer`
    BENCH = auto()


class Meaning(NamedTuple):
    """What a text stands for."""

    text: str  # a variant string
    recipe: str = ""  # NAME:OPTIONS in standard spelling, if it is a recipe
    outer: str | None = None  # the outer optimizer of a rung
    ambiguity: str = ""  # names both meanings, if this one lacks a part of the recipe

    def for_training(self) -> Meaning:
        """Return this meaning; ConfigurationError if the recipe of its name could be meant."""
        if self.ambiguity:
            raise ConfigurationError(self.ambiguity)
        return self


def parse_variant(text: str) -> Variant:
    """Return the variant of a `Run` or a `Trainer`."""
    if not isinstance(text, str):
        remedy = 'pass a string such as "local:4 / allreduce / sgd:0.1"'
        if callable(text):
            remedy += ". For a rule, use mpiddl.analyse_rule or mpiddl.pytorch.RuleOptimizer"
        raise ConfigurationError(f"the variant is a {type(text).__name__}: {remedy}")

    meaning = resolve(text, EntryPoint.LIBRARY).for_training()
    return recipes.parse(meaning.recipe) if meaning.recipe else Variant.parse(meaning.text)


def resolve(text: str, entry: EntryPoint) -> Meaning:
    """Return the meaning of a name or a variant string; ConfigurationError for an unknown name."""
    require_at_most(len(text), MAX_LENGTH, "characters in a variant", "shorten its paths")
    name, _, options = map(str.strip, text.partition(":"))
    if name.lower() == "recipe":
        return _recipe(options, entry)

    # Names that only this entry point has.
    if entry is EntryPoint.BENCH and (full_text := _short_name(text)):
        return Meaning(full_text)
    if entry is EntryPoint.PYTORCH:
        if rung := RUNGS.get(text.strip().lower()):
            return Meaning(rung.variant, outer=rung.outer)

    # A string of several parts. In the options of a recipe, a slash belongs to a path.
    if "/" in name or ("/" in text and part_position(text) is not None):
        for index, part in enumerate(split(text)):
            # Its own place comes first, since a failed lookup imports a whole package.
            is_known = part_position(part, index) is not None or part_position(part) is not None
            if not is_known and (recipe := recipes.resolve(part.partition(":")[0])):
                _refuse_as_part(recipe)
        return Meaning(text)

    # One name, perhaps with options.
    position = part_position(text)
    if not recipes.resolve(name):
        if position is None and "/" not in text:
            raise ConfigurationError(_unknown_name("variant", name, entry))
        return Meaning(text)
    if position is None or entry is EntryPoint.BENCH:
        return _recipe(text, entry)
    if position == OPTIMIZER and entry is EntryPoint.PYTORCH:
        return _recipe(text, entry)
    return _component_or_recipe(text, entry)


def _short_name(text: str) -> str | None:
    """Return the variant string of one of the bench's short names."""
    typed = text.strip().lower()
    if typed in NAMED_VARIANTS:
        return NAMED_VARIANTS[typed]

    # The short name power-sgd and the recipe power_sgd differ, so the exact spelling decides first.
    for name, full_text in NAMED_VARIANTS.items():
        if fold_name(name) == fold_name(typed) and typed not in recipes:
            return full_text
    return None


def _recipe(text: str, entry: EntryPoint) -> Meaning:
    """Return the recipe that `text` names, as NAME or NAME:OPTIONS."""
    try:
        return Meaning(str(recipes.parse(text)), recipe=recipes.normalized(text))
    except ConfigurationError:
        typed = re.split("[:/]", text)[0].strip()
        name = recipes.resolve(typed)
        if name and ("/" in text.partition(":")[0] or " / " in text):
            _refuse_as_part(name)
        if name:
            raise
    raise ConfigurationError(_unknown_name("recipe", typed, entry))


def _component_or_recipe(text: str, entry: EntryPoint) -> Meaning:
    """Read a name that both have: as the component, unless only the recipe takes its options."""
    typed, _, options = text.partition(":")
    name = recipes.normalized(typed)
    try:
        component = Variant.parse(text)
    except ConfigurationError:
        # A value without a key would become the recipe's step size, and so hide a mistake.
        _, _, options = recipes.normalized(text).partition(":")
        if all(key in recipes.parameters(name) for key, _ in split_arguments(options)):
            return _recipe(text, entry)
        raise

    # With options, as in ssp:3, it is the usual way to ask for the defaults of the other parts.
    published = recipes[name]()
    if published.channel.has_residual and not component.channel.has_residual:
        lost = "error feedback"
    elif not options and published.sync != component.sync:
        lost = f"synchronization {published.sync}"
    elif not options and published.architecture != component.architecture:
        lost = f"architecture {published.architecture}"
    else:
        return Meaning(text)

    ambiguity = (
        f"{text!r} names both a published algorithm and one part of it, which lacks the {lost}: "
        f"type 'recipe:{name}' for the algorithm, or 'bsp / {text.strip()}' for the part alone"
    )
    return Meaning(text, ambiguity=ambiguity)


def _refuse_as_part(recipe: str) -> NoReturn:
    """Raise ConfigurationError for a recipe that was typed beside other parts."""
    raise ConfigurationError(
        f"{recipe} is a recipe, which sets all parts of a variant: type it alone, with any of the "
        f"options {', '.join(recipes.parameters(recipe))}, or change a part of "
        f"'{recipes[recipe]()}'"
    )


def _unknown_name(kind: str, typed: str, entry: EntryPoint) -> str:
    """Return the message for a name without a meaning: the closest one, and what takes that."""
    # What to add about each name. Of two that are spelt alike, the later one counts.
    remarks = {}
    for name in SHIPPED:
        remarks[name] = (
            f"It is a rule: use `python -m mpiddl bench rule {name}`, or train with "
            "mpiddl.pytorch.RuleOptimizer. On your own network, use mpiddl.compare_rules. "
        )
    for name, full_text in NAMED_VARIANTS.items():
        remark = f"Only `python -m mpiddl bench --variant {name}` takes it: type {full_text!r}. "
        remarks[name] = "" if entry is EntryPoint.BENCH else remark
    for name, rung in RUNGS.items():
        remark = f"It is for `python -m mpiddl launch --variant {name}`: type {rung.variant!r}. "
        remarks[name] = "" if entry is EntryPoint.PYTORCH else remark
    remarks["auto"] = "It is for `python -m mpiddl launch --variant auto`. "
    for registry in REGISTRIES:
        remarks |= dict.fromkeys(registry, "")

    # A recipe is suggested in a spelling that means the recipe.
    closest = closest_name(typed, [*recipes, *reversed(remarks)])
    remark = remarks.get(closest, "")
    if closest in recipes:
        remark = ""
        if part_position(closest) is not None:
            closest = f"recipe:{closest}"
    elif closest and kind == "recipe":
        remark = remark or "It is no recipe: leave out 'recipe:'. "

    hint = f" (did you mean {closest!r}?)" if closest not in ("", typed) else ""
    if mentions := mentions_of(typed, closest, SHIPPED):
        hint = ""
        remark = mentions
    return (
        f"unknown {kind} {typed!r}{hint}. {remark}`python -m mpiddl bench list` shows the names; "
        "a variant string looks like 'bsp / allreduce:auto / int8'"
    )
