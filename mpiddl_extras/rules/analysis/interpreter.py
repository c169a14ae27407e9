"""Compute a traced round on arrays, independently of the library's workers."""

from collections.abc import Callable

import numpy as np

from mpiddl_extras.rules.runtime.program import Operation, Program, StateLayout
from theory.curves.algorithm import Array


def convert_state(program: Program, state: Array, layout: StateLayout) -> Array:
    """Return the `state` (vectors, ...) of `layout` in the program's; new names are zero."""
    if layout == program.state:
        return state
    adopted = np.zeros((program.vectors, *state.shape[1:]))
    for name in layout.keys() & program.state.keys():
        adopted[program.state[name]] = state[layout[name]]
    return adopted


def execute(program: Program, state: Array, apply: Callable[[Operation, Array], Array]) -> Array:
    """Return the state after the round; `apply` computes all but sums and averages."""
    values = {name: state[place] for name, place in program.state.items()}
    for step in program.operations:
        # Every operation acts on a linear combination v of earlier values.
        first, *others = [
            values[key] if factor == 1 else factor * values[key]
            for key, factor in step.terms.items()
        ]
        v = sum(others, first)
        if step.kind == "average":
            v = (step.option @ v.reshape(len(v), -1)).reshape(-1, *v.shape[1:])
        elif step.kind != "sum":
            v = apply(step, v)
        values[step.target] = v

    result = np.empty_like(state)
    for name, place in program.state.items():
        result[place] = values[name]
    return result
