"""Checks of the rule, the graph and the compressor of a `RuleOptimizer`."""

from functools import partial

from mpiddl.arrays import Array
from mpiddl.errors import ConfigurationError
from mpiddl.rules import diloco, majority_vote, one_bit_adam
from mpiddl.system.signatures import signature
from mpiddl_extras.rules.runtime.execution import UserRule
from mpiddl_extras.rules.runtime.isolation import RuleFunction
from mpiddl_extras.rules.runtime.messages import compressor_of
from mpiddl_extras.rules.runtime.names import Graphs, function_of, name_of

SCALED_RULES = diloco, majority_vote, one_bit_adam  # `fedadam` scales only its server's step


def checked_rule(
    rule: RuleFunction | str, graph: Array, compressor: str, n: int, d: int
) -> UserRule:
    """Return the rule for n workers and d parameters, or raise ConfigurationError."""
    function = function_of(rule)
    _require_scale(function)
    if not isinstance(compressor, str):
        raise ConfigurationError(f'name the compressor as in "topk:0.25", got {compressor!r}')
    compressor_of(compressor)

    graphs = Graphs("")
    try:
        graphs.known["", n] = graphs(graph, n)
    except (TypeError, ValueError) as error:
        raise ConfigurationError(f'graph is no name such as "ring", and {error}') from None

    checked = UserRule(
        function, graphs, str, d, name=name_of(function), default_compressor=compressor
    )
    checked.require_signature()
    return checked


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
