"""The rules and the graphs that names stand for."""

import shlex
from ast import literal_eval
from dataclasses import dataclass, field
from functools import partial
from inspect import Parameter
from typing import NamedTuple

import numpy as np

from mpiddl.architecture import architectures
from mpiddl.architecture.push_sum import check_push_sum_weights
from mpiddl.architecture.weights import check_mixing
from mpiddl.arrays import Array
from mpiddl.errors import ConfigurationError
from mpiddl.names.short_names import NAMED_VARIANTS
from mpiddl.registry import closest_name, fold_name, is_number, split_arguments, unknown_message
from mpiddl.rules import SHIPPED
from mpiddl.system.signatures import signature
from mpiddl.system.validation import require_number
from mpiddl_extras.rules.runtime.isolation import RuleFunction
lazy from mpiddl.names.mentions import mentions_of
lazy from mpiddl.recipes import recipes
lazy from mpiddl.recipes.ladder import RUNGS

STEP_SIZE_KEYS = "", "lr", "rate"  # in a name, as in that of a recipe


class ShippedRule(NamedTuple):
    """What a text such as ``fedavg``, ``fedavg:fraction=0.25`` or ``fedavg:0.1`` says."""

    name: str
    options: dict[str, object]  # those that differ from their defaults
    step_size: float | None

    @classmethod
    def parse(cls, text: str) -> ShippedRule:
        """Raise ConfigurationError for an unknown rule, or an option that it does not take."""
        name, _, arguments = text.partition(":")
        if name not in SHIPPED or " / " in text:
            raise ConfigurationError(unknown_rule_message(text))

        defaults = options_of(SHIPPED[name])
        given: dict[str, object] = {}
        for key, typed in split_arguments(arguments):
            key = "lr" if key in STEP_SIZE_KEYS else key
            value = number_or_text(typed)
            if key in given:
                raise _option_error(text, f"{key} is given twice")
            if key != "lr" and key not in defaults:
                raise _option_error(text, f"the rule {name} has no option {key}")
            if is_number(defaults.get(key, 0)) and not is_number(value):
                raise _option_error(text, f"{key} must be a number")
            given[key] = value

        step_size = require_number("lr", given.pop("lr"), strict=True) if "lr" in given else None
        options = {key: value for key, value in given.items() if value != defaults[key]}
        return cls(name, options, step_size)

    @property
    def function(self) -> RuleFunction:
        """The rule at these options."""
        return partial(SHIPPED[self.name], **self.options) if self.options else SHIPPED[self.name]


def _option_error(text: str, cause: str) -> ConfigurationError:
    name = text.partition(":")[0]
    options = ", ".join(["lr", *options_of(SHIPPED[name])])
    recipe = f"; for the recipe, type {shlex.quote(f'recipe:{text}')}" if name in recipes else ""
    return ConfigurationError(f"in {text!r}, {cause}. The rule takes {options}{recipe}")


def number_or_text(text: str) -> object:
    """Return the value of an option as it was typed: a literal of Python, or else the text."""
    try:
        return literal_eval(text)
    except SyntaxError, ValueError:
        return text


def options_of(function: RuleFunction) -> dict[str, object]:
    """Return the values of a rule's parameters that follow lr."""
    try:
        parameters = [*signature(function).parameters.values()][3:]
    except TypeError, ValueError:  # it is no rule, which its first run will say
        return {}
    variadic = Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD
    return {option.name: option.default for option in parameters if option.kind not in variadic}


def function_of(rule: RuleFunction | str) -> RuleFunction:
    """Return the shipped rule of a name, or the function itself; else ConfigurationError."""
    if callable(rule):
        return rule
    if not isinstance(rule, str):
        raise ConfigurationError(
            f"expected a function rule(worker, state, lr) or the name of a rule, got {rule!r}"
        )
    shipped = ShippedRule.parse(rule)
    if shipped.step_size:
        raise ConfigurationError(f"{rule!r} has a step size in its name: pass that as lr")
    return shipped.function


def unknown_rule_message(typed: str) -> str:
    """Return the error for a name of no rule: the closest rule, or the command that takes it."""
    name = typed.partition(":")[0]
    if "/" not in typed and fold_name(name) in map(fold_name, SHIPPED):
        typed = name  # its options are not at fault

    commands = dict.fromkeys(["auto", *RUNGS], "launch")
    commands |= dict.fromkeys([*recipes, *NAMED_VARIANTS], "bench")
    closest = closest_name(typed, [*SHIPPED, *commands])

    if recipes.resolve(typed.removeprefix("recipe:").partition(":")[0]):
        if ":" in typed:
            name = shlex.quote(f"recipe:{typed.removeprefix('recipe:')}")
            return (
                f"{typed!r} is a recipe, and no rule: train it with DistributedOptimizer, or save "
                f"the rule that `python -m mpiddl theory show {name}` prints"
            )

    is_variant_string = "/" in typed

    rules = ", ".join(sorted(SHIPPED))
    if mentions := mentions_of(typed, closest, SHIPPED):
        return f"unknown rule {typed!r}. {mentions}The rules are: {rules}"

    if not is_variant_string and (not closest or closest in SHIPPED):
        return unknown_message("rule", typed, SHIPPED)

    if not is_variant_string and closest in recipes and closest != typed:
        return unknown_message("rule or recipe", typed, [*SHIPPED, *recipes])

    variant = repr(typed) if is_variant_string else str(closest)
    command = commands.get(variant, "bench")
    remedy = f"use `python -m mpiddl {command} --variant {variant}`"
    if command == "bench":
        remedy += (
            f", or compare it with others by `python -m mpiddl bench sweep --variant {variant}`"
        )
    return f"unknown rule {typed!r}. {variant} is a variant: {remedy}. The rules are: {rules}"


def name_of(function: RuleFunction) -> str:
    """Return the name of a function, of a partial one or of a callable object."""
    if isinstance(function, partial):
        return name_of(function.func)
    return getattr(function, "__name__", type(function).__name__)


@dataclass
class Graphs:
    """The mixing matrices of `worker.mix`. A copy has those that were read from files so far."""

    default: str
    known: dict[tuple[str, int], Array] = field(default_factory=dict)

    def __call__(self, graph: Array, n: int) -> Array:
        """Return the matrix (n, n), or the cycle (k, n, n) of a time-varying graph."""
        if not isinstance(graph, str):
            weights = np.array(graph, float)
            if weights.shape != (n, n) or not np.isfinite(weights).all():
                raise ValueError(f"a mixing matrix needs {n} x {n} finite numbers, for n workers")
            return weights

        if (graph, n) not in self.known:
            gossip = architectures.parse(f"gossip:{graph or self.default}")
            if gossip.group > 1:
                raise ValueError(f"a rule mixes single workers, so omit the group in {graph!r}")
            cycle = np.array(gossip.matrices(n) if n > 1 else [np.eye(1)])
            is_average = np.allclose(cycle.sum(axis=-1), 1)
            check_weights = check_mixing if is_average else check_push_sum_weights
            check_weights([*cycle], gossip.graph)

            cycle = gossip.gamma * cycle + (1 - gossip.gamma) * np.eye(n)
            self.known[graph, n] = cycle if len(cycle) > 1 else cycle[0]
        return self.known[graph, n]
