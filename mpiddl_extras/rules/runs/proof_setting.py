"""What a theorem about a rule depends on, besides the losses: options, graphs and compressors."""

from dataclasses import replace
from inspect import Parameter

import numpy as np

from mpiddl.arrays import Array
from mpiddl.system.signatures import signature
from mpiddl_extras.rules.checker.algorithm import read_algorithm
from mpiddl_extras.rules.checker.factors import exact
from mpiddl_extras.rules.prover.wording import interval_text
from mpiddl_extras.rules.runs.any_graph import AnyGraph
from mpiddl_extras.rules.runs.loading import Graphs
from mpiddl_extras.rules.runtime.execution import UserRule
from mpiddl_extras.rules.runtime.isolation import RuleFunction
from mpiddl_extras.rules.runtime.tracing import Rule

REQUIRED_PARAMETERS = 3  # the worker, the state and the step size


def setting_of(rule: Rule, n: int, step_size: float) -> list[str]:
    """Return the rule's options, and the graphs, compressors and delays in its trace."""
    assert isinstance(rule, UserRule)
    phrases = _options(rule.function)

    def graph(name: Array, n: int) -> Array:
        if isinstance(rule.graph, AnyGraph):
            interval = interval_text(exact(rule.graph.low), exact(rule.graph.high))
            phrases.append(
                f"every symmetric mixing matrix whose other eigenvalues are in {interval}"
            )
        elif isinstance(name, str):
            assert isinstance(rule.graph, Graphs)
            phrases.append(f"the graph {name or rule.graph.default}")
        else:
            phrases.append("the rule's own mixing matrix")
        return rule.graph(name, n)

    def compressor(name: str) -> object:
        phrases.append(f"the compressor {name or rule.default_compressor}")
        return rule.compressor(name)

    algorithm = read_algorithm(replace(rule, graph=graph, compressor=compressor), n, step_size)
    if algorithm.delay_limits:
        phrases.append(f"any delays up to {' and '.join(map(str, algorithm.delay_limits))}")
    return list(dict.fromkeys(phrases))


def _options(function: RuleFunction) -> list[str]:
    """Return NAME=VALUE for each option, also if `functools.partial` has set it."""
    options = list(signature(function).parameters.values())[REQUIRED_PARAMETERS:]
    return [
        f"{option.name}={_value_text(option.default)}"
        for option in options
        if option.default is not Parameter.empty
    ]


def _value_text(value: object) -> str:
    if isinstance(value, str):
        return repr(value)
    if isinstance(value, np.ndarray):
        return str(value.tolist())
    return str(getattr(value, "__name__", value))
