"""The band in which the log of a correct script lies.

Single points of a curve scatter widely, and some would leave any useful band. So the rows of a log
are averaged in windows, each of which has twice the steps of the one before. In a window,

    y = log(mean loss - f*)

is nearly normal over the reference runs. The mean y of r logged runs then has the variance

    between + within / r,

where `between` is that between the groups of reference runs. More seeds do not reduce it, since a
script may keep one split of the rows for all of them.
"""

from collections.abc import Iterator
from itertools import product
from typing import NamedTuple

import numpy as np

from bench.experiment.description import Experiment
from bench.experiment.runs import Losses
from mpiddl.arrays import Array

SIGMAS = 3.5  # half the band's width, in standard deviations
TOLERANCE = 0.03  # a share of the gap that is added, for harmless differences between scripts
WINDOWS = 8
ROWS_PER_WINDOW = 12  # at most, where a row takes a pass over the data
LINEAR_SCALE = 20  # standard deviations below the mean, which replace f* if a loss can be lower
PRECISION = 1e-6  # of a loss, relative; a script may compute in float32


class Reading(NamedTuple):
    """A way to read a log: its step t is the model after t + `shift` steps."""

    shift: int
    has_penalty: bool


class Windows:
    """Selects the `rows` of a log that are compared, and divides them into windows.

    The log has rows at `steps`, and its counter advances once in `count` steps.
    """

    def __init__(self, experiment: Experiment, steps: Array, count: int) -> None:
        halvings = np.log2(steps[-1] / np.maximum(steps, 1)).astype(int).clip(max=WINDOWS - 1)
        members = []
        for number in np.unique(halvings[steps > 0])[::-1]:
            rows = np.flatnonzero((halvings == number) & (steps > 0))
            stride = 1 if experiment.logs_batches else -(-len(rows) // ROWS_PER_WINDOW)
            members.append(rows[(len(rows) - 1) % stride :: stride])
        self.rows = np.concatenate(members)
        self._sizes = np.array([*map(len, members)])

        # Each row is the mean over the steps from `_first` to `steps`, which may be only one.
        self.steps = steps[self.rows]
        self._first = np.append(0, steps + 1)[self.rows] if experiment.averaged else self.steps

        # A script may number a row before or after its update.
        is_within_steps = experiment.logs_batches or experiment.averaged
        self.shifts = sorted({0, -1, count - 1} if is_within_steps else {0, count}, key=abs)

    @property
    def needed_steps(self) -> Array:
        """The steps at which reference runs must log, for all readings and for the start."""
        covered = np.concatenate([*map(np.arange, self._first, self.steps + 1)])
        return np.unique(np.add.outer(np.append(covered, 0), self.shifts).clip(min=0))

    def readings(self) -> Iterator[Reading]:
        """Yield the readings that need no option, the plainest first."""
        return (Reading(*pair) for pair in product(self.shifts, (True, False)))

    def as_logged(self, runs: Losses, reading: Reading) -> Array:
        """Return the `rows` (groups, runs, rows) that reference runs would have written."""
        values = runs.total if reading.has_penalty else runs.data
        first = runs.steps.searchsorted(self._first + reading.shift)
        last = runs.steps.searchsorted(self.steps + reading.shift)
        sums = np.cumulative_sum(values, axis=-1, include_initial=True)
        return (sums[..., last + 1] - sums[..., first]) / (last + 1 - first)

    def means(self, values: Array) -> Array:
        """Return the means (..., windows) of `values` (..., rows)."""
        return np.add.reduceat(values, self._sizes.cumsum() - self._sizes, axis=-1) / self._sizes


class Band(NamedTuple):
    """In each window, the mean of log(loss - `floor`) over runs lies within `width` of `centre`."""

    floor: Array
    centre: Array
    width: Array

    @property
    def limits(self) -> tuple[Array, Array]:
        """The lowest and the highest loss in the band."""
        low, high = self.floor + np.exp([self.centre - self.width, self.centre + self.width])
        return low, high

    def typical(self, losses: Array) -> Array:
        """Return the loss (windows,) that stands for the runs `losses` (runs, windows)."""
        with np.errstate(all="ignore"):
            mean = self.floor + np.exp(np.log(losses - self.floor).mean(axis=0))
        return np.where(np.isnan(mean), losses.min(axis=0), mean)  # a run lies below the floor

    def distances(self, losses: Array) -> Array:
        """Return how far runs (runs, windows) lie from the centre; the band's edge is at 1."""
        with np.errstate(all="ignore"):
            distances = np.abs(np.log(self.typical(losses) - self.floor) - self.centre) / self.width
        return np.where(np.isnan(distances), np.inf, distances)


@np.errstate(all="ignore")
def band_of(
    losses: Array, gaps: Array, f_star: float | None, logged_runs: int, rounding: float = 0.0
) -> Band:
    """Return the band for the mean of `logged_runs` runs.

    `losses` (groups, runs, windows) are those of the reference, and `gaps` (windows,) their mean
    distances from the minimum. `f_star` is a lower limit of the losses, if they have one.
    """
    groups, runs, _ = losses.shape
    mean = losses.mean(axis=(0, 1))
    slack = TOLERANCE * gaps + rounding + PRECISION * np.abs(mean) + np.finfo(float).tiny
    if f_star is None:
        floor = mean - LINEAR_SCALE * (losses.std(axis=(0, 1)) + slack)
    else:
        floor = np.minimum(f_star, losses.min(axis=(0, 1))) - slack

    y = np.log(losses - floor)
    centre = y.mean(axis=(0, 1))
    within = y.var(axis=1, ddof=1).mean(axis=0)
    between = np.maximum(y.mean(axis=1).var(axis=0, ddof=1) - within / runs, 0)
    of_centre = (between + within / runs) / groups
    deviation = np.sqrt(between + within / logged_runs + of_centre)

    # Where the tails are heavy, the band reaches as far as the farthest reference run.
    farthest = np.abs(y - centre).max(axis=(0, 1)) / np.sqrt(between + within)
    sigmas = np.fmax(SIGMAS, np.where(np.isfinite(farthest), farthest, 0))
    return Band(floor, centre, sigmas * deviation + slack / (mean - floor))


def rounding_of(values: Array) -> float:
    """Return the largest error of numbers that were printed with as few decimals as `values`."""
    for decimals in range(2, 8):
        if np.allclose(values, values.round(decimals), rtol=1e-13, atol=0):
            return 0.5 * 10.0**-decimals
    return 0.0
