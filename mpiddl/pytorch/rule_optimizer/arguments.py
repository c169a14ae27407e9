"""Checks of the rule, the graph and the compressor of a `RuleOptimizer`."""

from mpiddl.arrays import Array
from mpiddl.errors import ConfigurationError
from mpiddl.rules.runtime.execution import UserRule
from mpiddl.rules.runtime.isolation import RuleFunction
from mpiddl.rules.runtime.messages import compressor_of
from mpiddl.rules.runtime.names import Graphs, function_of, name_of


def checked_rule(
    rule: RuleFunction | str, graph: Array, compressor: str, n: int, d: int
) -> UserRule:
    """Return the rule for n workers and d parameters, or raise ConfigurationError."""
    function = function_of(rule)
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
