"""The steps and bytes after which the expected loss is within a gap of its minimum.

A coarse search over the step size lengthens its runs until one reaches the target, and a fine one
follows. New runs then measure the best step size, since the winner of a search is partly lucky.
The intervals come from resampling the groups of these runs.
"""

from dataclasses import dataclass, field, replace
from math import inf, nan

import numpy as np

from bench.experiment.description import Experiment
from bench.experiment.runs import GROUPS, Progress, reference_runs, require_affordable
from bench.harness.predict import cost_per_round
from mpiddl.arrays import Array

COARSE = 2.0 ** np.arange(-7, 7)  # step sizes, in units of 1 / L
FINE = 2.0 ** np.linspace(-1, 1, 9)  # in units of the best coarse one
COARSE_GROUPS = range(GROUPS, GROUPS + 3)
FINE_GROUPS = range(GROUPS, GROUPS + 16)
FIRST_STEPS = 32  # of the coarse search
POINTS = 40  # on a curve, at most
RESAMPLES = 1000


@dataclass(frozen=True)
class Cost:
    """What a variant needs to reach a target, at its best step size `lr`.

    `steps` are those of each worker, with a 95 % `interval`, and infinite if it is not reached.
    `bytes` are those of all workers, and NaN if no formula gives them.
    """

    lr: float
    steps: float
    interval: tuple[float, float]
    bytes: float
    resampled: Array = field(repr=False, compare=False)

    def ratio_to(self, other: Cost) -> tuple[float, float, float]:
        """Return the ratio of the steps to those of `other`, and the ends of its 95 % interval."""
        with np.errstate(all="ignore"):
            ratio = float(np.divide(self.steps, other.steps))
            return ratio, *_interval(self.resampled / other.resampled)


def cost_of(experiment: Experiment, gap: float, max_steps: int, progress: Progress) -> Cost:
    """Return the least cost of a `gap` within `max_steps` steps."""
    experiment = replace(experiment, logged="mean")
    require_affordable(experiment, np.linspace(0, max_steps, POINTS))
    algorithm = experiment.algorithm(max_steps)
    starts = algorithm.round_starts(algorithm.rounds_for(max_steps))

    def gaps(lr: float, steps: float, groups: range) -> tuple[Array, Array]:
        """Return the ends of some rounds within `steps`, and the gaps (groups, points) there."""
        points = _points(starts, steps)
        at = replace(experiment, lr=lr)
        runs = reference_runs(at, points, groups, lambda done: progress(f"lr {lr:.2g}, {done}"))
        return points, runs.total.mean(axis=1) - experiment.loss.minimum

    def search(step_sizes: Array, steps: float, groups: range) -> tuple[float, float]:
        """Return the fewest steps to the target, and their step size."""
        best = inf, nan
        for lr in step_sizes.tolist():
            points, by_group = gaps(lr, min(steps, 1.1 * best[0]), groups)
            if (needed := _first_below(points, by_group.mean(axis=0), gap)) < best[0]:
                best = needed, lr
        return best

    step_sizes = COARSE[::-1] / (experiment.loss.model.global_smoothness + experiment.loss.ridge)
    steps = FIRST_STEPS
    needed, lr = search(step_sizes, steps, COARSE_GROUPS)
    while needed == inf and steps < max_steps:
        steps *= 4
        needed, lr = search(step_sizes, steps, COARSE_GROUPS)
    if needed < inf:
        needed, lr = search(lr * FINE[::-1], 3 * needed, FINE_GROUPS)
    if needed == inf:
        return Cost(nan, inf, (inf, inf), inf, np.full(RESAMPLES, inf))

    points, by_group = gaps(lr, 2 * needed, range(GROUPS))
    needed = _first_below(points, by_group.mean(axis=0), gap)
    picks = np.random.default_rng(0).integers(GROUPS, size=(RESAMPLES, GROUPS))
    resampled = np.array([_first_below(points, curve, gap) for curve in by_group[picks].mean(1)])

    traffic = cost_per_round(experiment.run(max_steps))
    rounds = float(np.interp(needed, starts, np.arange(len(starts)), right=inf))
    sent = rounds * float(traffic.bytes) if traffic else nan
    return Cost(lr, needed, _interval(resampled), sent, resampled)


def _points(starts: Array, steps: float) -> Array:
    """Return the start, and the ends of rounds up to `steps`, ever further apart."""
    last = np.clip(starts.searchsorted(steps), 1, len(starts) - 1)
    return starts[np.unique([0, *np.geomspace(1, last, POINTS).round().astype(int)])]


def _first_below(points: Array, curve: Array, gap: float) -> float:
    """Return the step at which a curve first reaches `gap`, interpolated on a log scale."""
    below = np.flatnonzero(curve <= gap)
    if not below.size or not below[0]:
        return 0.0 if below.size else inf
    pair = [below[0], below[0] - 1]
    return float(np.interp(np.log(gap), np.log(curve[pair].clip(min=1e-300)), points[pair]))


def _interval(samples: Array) -> tuple[float, float]:
    low, high = np.quantile(samples, [0.025, 0.975], method="nearest")
    return float(low), float(high)
