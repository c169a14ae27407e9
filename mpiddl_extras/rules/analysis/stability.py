"""The largest step size at which a rule is stable near the optimum: predicted, and by runs.

The runs use nothing of the prediction. The limit is infinite if every step size in `search_range`
is stable, and 0 if none is.
"""

from collections.abc import Callable, Iterator
from dataclasses import replace
from itertools import islice
from math import inf, sqrt

import numpy as np

from mpiddl_extras.rules.analysis.closure import jacobian
from mpiddl_extras.rules.analysis.task import EVERY_WORKER, PERTURBATION, Task
from mpiddl_extras.rules.runtime.program import Program
from theory.curves.algorithm import Array, Channel

SEARCH_RANGE = 4096  # the factor by which the search goes beyond both lr and 1 / L
SEARCH_STEP = 8  # the factor between step sizes, until the limit lies between two
PREDICTED_PRECISION = 1.001  # the ratio of an unstable to a stable step size that ends the search
MEASURED_PRECISION = 1.02
# Rules conserve sums, such as that of SCAFFOLD's h, so eigenvalues of 1 are common.
MAX_RADIUS = 1 + 1e-6
# A rule that expands at every step size passes MAX_RADIUS gradually, and is still below this at
# twice that step size.
CLEARLY_EXPANDING = 1 + 1e-4
MAX_OFFSET = 1e4 * PERTURBATION  # from the optimum, of a stable run
# Runs of such a rule, or of one whose steps keep their length, pass MAX_OFFSET gradually too. At
# half of a true limit, a run ends CLEARLY_NEAR, or its last steps are CALMER than its first.
CLEARLY_NEAR = 10 * PERTURBATION
CALMER = 0.25
MIN_ROUNDS = 64  # of a run, so that the growth of a state that changes once a round shows
STABILITY_GRADIENTS = 448  # in further rounds; then 2 % of growth per gradient reaches MAX_OFFSET
MAX_GRADIENTS = 1 << 13  # of a run with long rounds,
FEWEST_ROUNDS = 4  # unless it would have fewer of them than this


def search_range(task: Task, lr: float) -> tuple[float, float]:
    """Return the smallest and the largest step size that the search tries."""
    usual = 1 / task.model.global_smoothness
    return min(lr, usual) / SEARCH_RANGE, max(lr, usual) * SEARCH_RANGE


def _largest(is_stable: Callable[[float], bool], task: Task, lr: float, precision: float) -> float:
    """Search on a logarithmic scale, starting at lr."""
    lowest, highest = search_range(task, lr)
    stable = 0.0
    unstable = inf
    trial = lr

    while unstable > max(precision * stable, lowest):
        if is_stable(trial):
            stable = trial
        else:
            unstable = trial
        if stable == highest:
            return inf

        # Widen the search until the limit is enclosed, and then bisect.
        if unstable == inf:
            trial = min(stable * SEARCH_STEP, highest)
        elif stable == 0:
            trial = max(unstable / SEARCH_STEP, lowest)
        else:
            trial = sqrt(stable * unstable)
    return stable


def hessians_at_optimum(task: Task) -> Array:
    """Return the Hessians (n, d, d) of the f_i at the optimum."""
    no_spread = np.zeros((1, task.model.d, task.model.d))
    objective = task.linearization(Channel())
    return objective.gradient(task.optimum[None], no_spread, EVERY_WORKER).jacobian


def predicted_limit(program_at: Callable[[float], Program], task: Task, lr: float) -> float:
    """Return the largest step size at which the Jacobian of a round does not expand.

    The program must not compress, since a compressor has no derivative at the optimum.
    """
    hessians = hessians_at_optimum(task)

    def radius(step_size: float) -> float:
        """Return the spectral radius of a round's Jacobian at the optimum."""
        matrix = jacobian(program_at(step_size), task.model.d, lambda _: hessians)
        return float(max(abs(np.linalg.eigvals(np.nan_to_num(matrix)))))

    limit = _largest(lambda trial: radius(trial) < MAX_RADIUS, task, lr, PREDICTED_PRECISION)
    return 0.0 if 0 < limit < inf and radius(2 * limit) < CLEARLY_EXPANDING else limit


def measured_limit(
    run: Callable[[Task, float], Iterator[Array]], gradients: float, task: Task, lr: float
) -> float:
    """Return the largest step size at which runs without noise stay near the optimum.

    A round has `gradients`. The data have no heterogeneity, so that the optimum is a fixed point
    even of a biased rule.
    """
    centred = replace(task, heterogeneity=0, exact=True, local=True)
    rounds = MIN_ROUNDS + int(STABILITY_GRADIENTS / gradients)
    rounds = min(rounds, max(FEWEST_ROUNDS, int(MAX_GRADIENTS / gradients)))

    def stays_near(step_size: float) -> bool:
        max_offset = MAX_OFFSET * task.x_unit
        return all(abs(x).max() < max_offset for x in islice(run(centred, step_size), rounds))

    def calms_down(step_size: float) -> bool:
        length = max(rounds, 2 * FEWEST_ROUNDS)  # so that each quarter has a step
        offsets = np.array([x[0] for x in islice(run(centred, step_size), length)]) / task.x_unit
        first, *_, last = np.array_split(offsets, 4)
        first_step, last_step = (abs(np.diff(part, axis=0)).max() for part in (first, last))
        return bool(abs(last).max() < CLEARLY_NEAR or last_step < CALMER * first_step)

    limit = _largest(stays_near, task, lr, MEASURED_PRECISION)
    return 0.0 if 0 < limit < inf and not calms_down(limit / 2) else limit
