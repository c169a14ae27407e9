"""The options that every recipe takes besides its own. Each changes a part of its variant.

>>> from mpiddl.recipes import recipes
>>> print(recipes.parse("mem_sgd:compressor=sign,reduce=scatter"))
bsp / allreduce:reduce=scatter / ef+sign / whole / sgd:0.1
"""

from collections.abc import Callable
from dataclasses import fields, is_dataclass, replace
from functools import wraps
from inspect import Parameter
from typing import Any, cast

from mpiddl.compression.channels import parse_channel
from mpiddl.compression.direct import MemorylessChannel
from mpiddl.compression.identity import Identity
from mpiddl.compression.wrappers import AdaptiveWrapper, StagedWrapper
from mpiddl.errors import ConfigurationError
from mpiddl.registry import Registry, split_arguments
from mpiddl.system.signatures import signature
from mpiddl.system.traits import ArchitectureTraits
from mpiddl.variant import Variant, default_optimizers, refuse_implied_local_adam

type Recipe = Callable[..., Variant]

# Besides `compressor` and `reduce`, these are the options that warnings advise.
ARCHITECTURE_OPTIONS = {"reduce": str, "gamma": float, "down": str, "group": int, "servers": int}
QUANTIZER_OPTIONS = {"levels": int, "bucket": int}
OVERRIDES = {"compressor": str, **ARCHITECTURE_OPTIONS, **QUANTIZER_OPTIONS}


class RecipeRegistry(Registry[Recipe]):
    """A registry whose recipes also take the `OVERRIDES`."""

    def register[C](self, name: str) -> Callable[[C], C]:
        """Return a decorator that registers a recipe under `name`."""
        register = super().register(name)

        def decorator(recipe: C) -> C:
            return cast(C, register(_with_overrides(name, cast(Recipe, recipe))))

        return decorator

    def normalized(
        self, text: str, option: Callable[[str, str], str] | None = None, given: int = 0
    ) -> str:
        """Return the standard spelling, in which a compressor with several options is quoted.

        After ``compressor=NAME:VALUE``, options that the recipe lacks belong to the compressor.
        """
        text = super().normalized(text, option, given)
        name, _, arguments = text.partition(":")
        parameters = self.parameters(name)
        override = parameters.get("compressor")
        if not override or override.kind is not Parameter.KEYWORD_ONLY:
            return text

        own: list[str] = []
        compressor: list[str] = []
        for key, value in split_arguments(arguments):
            if key == "compressor" and ":" in value and '"' not in value and not compressor:
                compressor.append(value)
            elif not compressor or key in parameters:
                own.append(f"{key}={value}" if key else value)
            elif key:
                compressor.append(f"{key}={value}")
            else:
                raise ConfigurationError(
                    f"in {text!r}, {value} could belong to the recipe or to its compressor: "
                    f"name it, as in rate={value} for the step size"
                )
        if len(compressor) < 2:
            return text
        quoted = '"' + ",".join(compressor) + '"'
        return f"{name}:" + ",".join([*own, f"compressor={quoted}"])


def _with_overrides(name: str, recipe: Recipe) -> Recipe:
    """Return `recipe` with a keyword for each override that is not an option of its own."""
    own = signature(recipe)
    added = {
        option: Parameter(option, Parameter.KEYWORD_ONLY, default=None, annotation=kind)
        for option, kind in OVERRIDES.items()
        if option not in own.parameters
    }
    if not added or any(one.kind is one.VAR_KEYWORD for one in own.parameters.values()):
        return recipe  # it takes them all already

    def build(options: dict[str, Any], overrides: dict[str, Any]) -> Variant:
        call = own.bind_partial()
        call.arguments.update(options)
        if options.get("ratio") == 1:  # as text, the compressor would refuse it
            call.arguments["ratio"] = 1.0
        return _overridden(name, recipe(*call.args, **call.kwargs), overrides)

    @wraps(recipe)
    def overridable(*args: Any, **kwargs: Any) -> Variant:
        overrides = {option: kwargs.pop(option, None) for option in added}
        options = own.bind(*args, **kwargs).arguments
        if overrides.get("compressor") is None:
            return build(options, overrides)

        for option in QUANTIZER_OPTIONS:
            if option in options:  # it now belongs to the new compressor
                overrides[option] = options.pop(option)
        variant = build(options, overrides)

        # Refuse an option that only the replaced compressor would have read.
        for option, value in options.items():
            default = own.parameters[option].default
            is_changed = default not in (value, Parameter.empty) and option != "rate"
            if is_changed and build(options | {option: default}, overrides) == variant:
                raise ConfigurationError(
                    f"{option}={value} has no effect on {name}, whose compressor is replaced: "
                    "give the new one its own options, as in compressor=topk:0.01, or in double "
                    'quotes if there are several, as in compressor="gradiveq:8,every=5"'
                )
        return variant

    parameters = [*own.parameters.values(), *added.values()]
    cast(Any, overridable).__signature__ = own.replace(parameters=parameters)
    return overridable


def _overridden(name: str, variant: Variant, overrides: dict[str, Any]) -> Variant:
    """Return the `variant` of the recipe `name` with those `overrides` that are not None."""
    for option, value in overrides.items():
        if value is None:
            continue
        if option == "down":
            value = _downlink(ArchitectureTraits(variant.architecture).down, str(value))
        if option == "compressor":
            variant = _with_compressor(variant, str(value))
        elif option in QUANTIZER_OPTIONS:
            variant = replace(variant, channel=_with_option(name, variant.channel, option, value))
        else:
            architecture = _with_option(name, variant.architecture, option, value)
            variant = replace(variant, architecture=architecture)
    return variant


def _downlink(former: str, text: str) -> str:
    """Return the channel `text` of a server's replies, which stay differences if they were."""
    channel = parse_channel(text)
    is_bare = isinstance(channel, MemorylessChannel) and channel.compressor != Identity()
    return f"diff+{text}" if is_bare and former.startswith("diff+") else text


def _with_option(name: str, part: Any, option: str, value: object) -> Any:
    """Return `part` with an option set: its own, or else that of the compressor within it."""
    # Only a field counts, and not the class's constant, such as an all-reduce's 0 servers.
    own = [field.name for field in fields(part)] if is_dataclass(type(part)) else []
    if option in own:
        return replace(part, **{option: value})
    for holder in ("compressor", "inner"):
        if nested := getattr(part, holder, None):
            return replace(part, **{holder: _with_option(name, nested, option, value)})
    raise ConfigurationError(f"{name} uses {part}, which has no option {option}: omit it")


def _with_compressor(variant: Variant, text: str) -> Variant:
    """Return `variant` with the compressor `text`; what that does not name stays around it."""
    channel: Any = Variant.parse(f"bsp / allreduce / {text} / whole / sgd:1").channel
    compressor = channel.compressor

    # A warm-up or an adaptation belongs to the algorithm, and so does error feedback.
    former = variant.channel.compressor
    if isinstance(former, StagedWrapper | AdaptiveWrapper):
        if not isinstance(compressor, StagedWrapper | AdaptiveWrapper | Identity):
            compressor = replace(former, inner=compressor)
    if isinstance(channel, MemorylessChannel):
        channel = variant.channel
    channel = replace(channel, compressor=compressor)

    # As in a variant string, the channel decides whether a single optimizer is the inner one.
    optimizers = variant.optimizers
    first = optimizers.inner or optimizers.outer
    if optimizers == default_optimizers(variant.sync, variant.architecture, variant.channel, first):
        optimizers = default_optimizers(variant.sync, variant.architecture, channel, first)
    changed = replace(variant, channel=channel, optimizers=optimizers)
    if optimizers != variant.optimizers:
        refuse_implied_local_adam(changed)
    return changed
