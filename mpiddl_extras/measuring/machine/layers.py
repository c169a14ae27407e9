"""Time a model's layers, by the intervals between the events of its gradient.

Those that end in GRAD_READY belong to the backward pass, and the others to the forward pass.
"""

import time
from dataclasses import dataclass

import numpy as np

from bench.perfmodel.machine import Timing, median_timing
from mpiddl.arrays import Array
from mpiddl.problems import PARAMS_NEEDED, Problem

GRADIENT_REPETITIONS = 101


@dataclass(frozen=True)
class LayerTimes:
    """Forward and backward seconds per layer, and the total per gradient."""

    forward: tuple[Timing, ...]
    backward: tuple[Timing, ...]
    gradient: Timing


def time_layers(problem: Problem, repetitions: int = GRADIENT_REPETITIONS) -> LayerTimes:
    """Time stochastic gradients, including batch sampling, on this core."""
    times = _layer_times(problem, repetitions)
    forward, backward = (
        tuple(map(median_timing, samples.T.tolist())) for samples in times.swapaxes(0, 1)
    )
    return LayerTimes(forward, backward, median_timing(times.sum(axis=(1, 2)).tolist()))


def _layer_times(problem: Problem, repetitions: int) -> Array:
    """Return forward and backward seconds after one warm-up, (repetitions, 2, layers)."""
    x = problem.start()
    out = np.empty_like(x)
    timings = np.zeros((repetitions + 1, 2, len(problem.layout.names)))

    for step, row in enumerate(timings):
        began = time.perf_counter()
        current = 0
        for event, layer in problem.gradient(x, problem.batch(0, step), out):
            now = time.perf_counter()
            if event is PARAMS_NEEDED:  # the forward pass of the current layer has ended
                row[0, current] += now - began
                current = layer
            else:
                row[1, layer] += now - began
            began = time.perf_counter()
    return timings[1:]
