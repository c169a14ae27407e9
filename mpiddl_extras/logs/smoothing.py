"""Smooth a noisy loss into a decreasing curve with standard errors, to time each loss level.

Each value is the mean over a window of steps whose width is proportional to the step. A run that is
slower by some factor then gives the same curve, shifted by that factor.
"""

import math
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray
from scipy.integrate import cumulative_trapezoid
from scipy.optimize import isotonic_regression

from theory.testbed import Floats

BIN_RATIO = 1.05  # a bin ends 5 % later than it begins
WINDOW = 4  # bins
MIN_NOISE_SAMPLES = 12  # a shorter range takes its noise from its neighbours too


@dataclass(frozen=True)
class SmoothedCurve:
    """The windows' centres, their means made monotone, and the standard errors of the means."""

    t: Floats
    y: Floats
    error: Floats

    def steps_to(self, level: float) -> float:
        """Return the step from which the curve is at or below `level`, or else its last step."""
        k = int(np.searchsorted(-self.y, -level))
        if k in (0, len(self.t)):
            return float(self.t[min(k, len(self.t) - 1)])
        return float(np.interp(level, self.y[[k, k - 1]], self.t[[k, k - 1]]))

    def error_at(self, level: float) -> float:
        """Return the standard error where the curve reaches `level`."""
        return float(np.interp(self.steps_to(level), self.t, self.error))


def _noise(values: Floats, first: NDArray[np.intp], last: NDArray[np.intp]) -> Floats:
    """Estimate one value's standard deviation in each range of indices, by second differences."""
    squares = np.diff(values, 2) ** 2 / 6  # y_0 - 2 y_1 + y_2 has the variance 6 sigma^2
    starts = np.clip(first, 0, max(len(squares) - MIN_NOISE_SAMPLES, 0)).astype(int)
    stops = np.maximum(last, starts + MIN_NOISE_SAMPLES).astype(int)
    return np.sqrt([squares[a:b].mean() for a, b in zip(starts, stops, strict=True)])


def smooth(t: Floats, runs: Floats) -> SmoothedCurve:
    """Smooth the mean of `runs` (S, m), logged at steps t >= 1 (m,)."""
    # A window's mean is a difference of the interpolated curve's integral, over its width.
    num_bins = max(round(math.log(t[-1] / t[0], BIN_RATIO)), 2 * WINDOW)
    edges = np.geomspace(t[0], t[-1], num_bins + 1)
    knots = np.union1d(t, edges)
    values = np.array([np.interp(knots, t, run) for run in runs])
    sums = cumulative_trapezoid(values, knots, initial=0)[:, np.searchsorted(knots, edges)]
    low = edges[:-WINDOW]
    high = edges[WINDOW:]
    means = (sums[:, WINDOW:] - sums[:, :-WINDOW]) / (high - low)

    # Its standard error is the largest of three estimates. The first takes values as independent.
    first = np.searchsorted(t, low)
    last = np.searchsorted(t, high, "right")
    from_values = _noise(runs.mean(axis=0), first, last) / np.sqrt(np.maximum(last - first, 1))

    # The scatter of whole bins, and that of the seeds, also show correlated noise.
    first_bin = np.arange(len(low))
    bin_means = np.diff(sums.mean(axis=0)) / np.diff(edges)
    from_bins = _noise(bin_means, first_bin, first_bin) / math.sqrt(WINDOW)
    from_seeds = means.std(axis=0) / math.sqrt(max(len(runs) - 1, 1))
    error = np.max([from_values, from_bins, from_seeds], axis=0)

    y = means.mean(axis=0)
    falling = isotonic_regression(y, weights=high - low, increasing=False).x
    # A level counts as reached only if the run stays there.
    return SmoothedCurve(t=np.sqrt(low * high), y=np.maximum(falling, y[-1]), error=error)
