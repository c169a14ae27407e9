"""The state at which a rule stops without noise and compression, as a start for long runs.

Anderson's method finds it from the rule's own rounds. It is used only if a run gets near it too.
"""

from collections.abc import Callable, Iterator
from dataclasses import replace
from itertools import islice
from typing import NamedTuple

import numpy as np
from numpy.linalg import norm

from mpiddl_extras.rules.analysis.interpreter import convert_state, execute
from mpiddl_extras.rules.analysis.task import Task
from mpiddl_extras.rules.runtime.program import INITIAL_LAYOUT, Operation, Round
from theory.curves.algorithm import Array

WARM_UP_GRADIENTS = 64  # in which a run leaves the region where f is far from quadratic
MEMORY = 40  # iterates that Anderson's method combines
MAX_ITERATIONS = 600
REGULARIZATION = 1e-11  # of its least-squares problem
MAX_RESIDUAL = 2e-15  # relative to the largest entry: rounding error
USEFUL_RESIDUAL = 1e-6  # after the last iteration; runs then do the rest
NEAR = 0.01  # of the initial distance


class FixedPoint(NamedTuple):
    """A `state` (vectors, 1, d), and the `rounds` after which a run from the start is near it."""

    state: Array
    rounds: int


def find_fixed_point(
    rounds: Iterator[Round], equal_from: int, task: Task, max_rounds: int
) -> FixedPoint | None:
    """Return the fixed point of `rounds`, which have no coins or samples; None if there is none."""
    exact = replace(task, exact=True)

    def apply(step: Operation, v: Array) -> Array:
        if step.kind == "compress":
            return v
        return exact.gradients(v if len(v) == task.model.n else v.repeat(task.model.n, 0), None)

    # Run until all rounds are the same program, and then through the warm-up.
    state = task.model.x0[None, None]
    layout = INITIAL_LAYOUT
    for (branch,) in islice(rounds, equal_from + 1):
        program = branch.program
        state = execute(program, convert_state(program, state, layout), apply)
        layout = program.state
    first = equal_from + 1 + WARM_UP_GRADIENTS // program.gradients
    for _ in range(equal_from + 1, first):
        state = execute(program, state, apply)

    fixed = _anderson(lambda point: execute(program, point, apply), state, task.x_unit)
    if fixed is None:
        return None

    # The method also finds unstable fixed points, so the run itself must get near this one.
    radius = NEAR * norm(fixed[layout["x"]] - task.model.x0)
    for number in range(first, max_rounds):
        if norm(state - fixed) <= radius:
            return FixedPoint(fixed, number)
        state = execute(program, state, apply)
    return None


def _anderson(step: Callable[[Array], Array], state: Array, unit: float) -> Array | None:
    """Return a fixed point of `step` by Anderson's method, or None if it finds none.

    Iterates are affine combinations of images, so sums that the rule conserves stay.
    """
    images: list[Array] = []
    residuals: list[Array] = []
    for _ in range(MAX_ITERATIONS):
        image = step(state)
        residual = (image - state).ravel()
        if not np.isfinite(residual @ residual):
            return None
        if abs(residual).max() < MAX_RESIDUAL * max(unit, abs(image).max()):
            return image

        # The weights minimize |residual - weights @ differences of the recent residuals|.
        images = [*images[-MEMORY:], image.ravel()]
        residuals = [*residuals[-MEMORY:], residual]
        differences = np.diff(residuals, axis=0)
        scales = norm(differences, axis=1) + np.finfo(float).tiny
        differences /= scales[:, None]
        gram = differences @ differences.T + REGULARIZATION * np.eye(len(differences))
        weights = np.linalg.solve(gram, differences @ residual) / scales

        # The same combination of the images is the next iterate.
        state = image - (weights @ np.diff(images, axis=0)).reshape(image.shape)
    return image if abs(residual).max() < USEFUL_RESIDUAL * abs(image).max() else None
