"""Checks of the rule, the graph and the compressor of a `RuleOptimizer`."""

from dataclasses import replace
from functools import partial

from mpiddl.arrays import Array
from mpiddl.errors import ConfigurationError
from mpiddl.rules import SHIPPED, choco, diloco, ef21, error_feedback, majority_vote, one_bit_adam
from mpiddl.system.signatures import signature
from mpiddl_extras.rules.runtime.execution import UserRule
from mpiddl_extras.rules.runtime.isolation import RuleFunction
from mpiddl_extras.rules.runtime.messages import compressor_of
from mpiddl_extras.rules.runtime.names import Graphs, function_of, name_of

DEFAULT_COMPRESSOR = "topk:0.25"
SCALED_RULES = diloco, majority_vote, one_bit_adam  # `fedadam` scales only its server's step
USING_DEFAULT_COMPRESSOR = choco, ef21, error_feedback  # of the shipped rules


def checked_rule(
    rule: RuleFunction | str, graph: Array, compressor: str | None, n: int, d: int
) -> UserRule:
    """Return the rule for n workers and d parameters, or raise ConfigurationError."""
    function = function_of(rule)
    _require_scale(function)
    default = DEFAULT_COMPRESSOR if compressor is None else compressor
    if not isinstance(default, str):
        raise ConfigurationError(f'name the compressor as in "topk:0.25", got {compressor!r}')
    compressor_of(default)

    graphs = Graphs("")
    try:
        graphs.known["", n] = graphs(graph, n)
    except (TypeError, ValueError) as error:
        raise ConfigurationError(f'graph is no name such as "ring", and {error}') from None

    checked = UserRule(function, graphs, str, d, name=name_of(function), default_compressor=default)
    checked.require_signature()
    if compressor is None:
        return checked

    if _has_free_compressor(function):
        return replace(checked, function=partial(function, compressor=compressor))
    if never_uses_default(function) and compressor_option(function) != compressor:
        raise _unused_compressor_error(checked)
    return checked


def compressor_option(function: RuleFunction) -> object:
    """Return the value that `functools.partial` has given to the option `compressor`, or None."""
    return partial(function).keywords.get("compressor")


def never_uses_default(function: RuleFunction) -> bool:
    """Return whether a shipped rule names all its compressors. Of others, only a run shows it."""
    unwrapped = partial(function).func
    if unwrapped in USING_DEFAULT_COMPRESSOR or compressor_option(function) == "":
        return False
    return unwrapped in SHIPPED.values()


def _unused_compressor_error(rule: UserRule) -> ConfigurationError:
    """Return the refusal of a compressor that was given for `rule`."""
    return ConfigurationError(
        f"{rule.name} makes no use of compressor={rule.default_compressor!r}: leave it out. It is "
        "for calls of worker.compress that name none, and for a rule's option `compressor` unless "
        "functools.partial sets that"
    )


def _has_free_compressor(function: RuleFunction) -> bool:
    """Return whether a rule has an option `compressor` that takes a name and is not yet set."""
    option = signature(function).parameters.get("compressor")
    if option is None or compressor_option(function) is not None:
        return False
    return isinstance(option.default, str | None)


def _require_scale(function: RuleFunction) -> None:
    """Refuse a shipped rule whose default `scale`, which suits the bench, would shrink `lr`."""
    call = partial(function)  # a partial of a partial is merged into one
    if call.func in SCALED_RULES and "scale" not in call.keywords:
        name = name_of(function)
        scale = signature(call).parameters["scale"].default
        raise ConfigurationError(
            f"{name} steps at scale * lr, and needs that option: pass functools.partial("
            f"mpiddl.rules.{name}, scale=1) to step at lr, or scale={scale:g} as in the bench"
        )
