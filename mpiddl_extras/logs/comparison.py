"""Compare a curve with a theorem's bound.

The bound is on an expectation, so a correct run exceeds a tight bound half of the time. It counts
as violated only if a lower confidence limit of measured / bound is above 1 in some window of steps.
The limit comes from the seeds or, with a further allowance, from five batches of the window.
"""

import math
from dataclasses import dataclass

import numpy as np
from scipy.signal import detrend

from mpiddl_extras.logs.bound import Bound
from mpiddl_extras.logs.quantities import Conversion, Curve, factor_value, running_mean
from theory.common.statistics import mean
from theory.common.weighted_mean import running_weighted_mean
from theory.symbols import sigma2_star, sigma_l1
from theory.testbed import Floats

# If all of these are absent or 0, runs are deterministic.
NOISE_CONSTANTS = ("sigma2", sigma2_star.name, sigma_l1.name, "G2", "omega", "delta")
ONE_RUN_SLACK = 1.5  # for a deviation of one run that lasts through a whole window
MAX_NOISE_RATIO = 30.0  # a squared Gaussian exceeds this times its mean with probability 4e-8


@dataclass(frozen=True)
class Comparison:
    """A curve against the bound, which is unresolved if it lies between `low` and `high`."""

    status: str  # violated, exceeded (not significantly), met or unresolved
    step: int  # of the largest violation, or else the last; counted from 1
    bound: float
    low: float | None  # the limits of the measured quantity there; None without a conversion factor
    high: float | None
    vacuous: bool  # a run that never left its start would meet the bound too


def bound_at_steps(bound: Bound, t: Floats, averaged: bool) -> Floats:
    """Return the bound at steps `t`, counted from 1; infinite before the theorem applies."""
    steps = t if averaged else t - 1
    grid = sorted({bound.round_up(x) for x in np.geomspace(1, max(steps[-1], 1), 200)})
    logs = np.log(np.clip([bound(T=x) for x in grid], 1e-150, 1e150))
    return np.asarray(np.exp(np.interp(steps, grid, logs, left=np.inf)))


def _batch_means(values: Floats) -> Floats:
    return np.array([part.mean() for part in np.array_split(values, min(5, len(values)))])


def _lower_limit(ratios: Floats, logged: Floats, allowance: float) -> float:
    """Return a lower confidence limit for the mean of `ratios` (S, m) in one window.

    A running mean hides its own uncertainty, so the scatter of the `logged` values counts too.
    """
    batches = _batch_means(ratios.mean(axis=0))
    levels = _batch_means(logged)
    if batches.min() <= 0:
        return 0.0

    # Up to three limits, of which the highest counts: from the size alone, the seeds, the batches.
    limits = [float(batches.min()) / MAX_NOISE_RATIO]
    if len(ratios) > 2:
        limits.append(mean(ratios.mean(axis=1), 0.9999).low)
    if len(logged) >= 8 and levels.min() > 0:
        scatter = float(detrend(np.log(levels)).std(ddof=2))
        least = max(mean(np.log(batches)).low, math.log(batches.min()) - 3 * scatter)
        limits.append(math.exp(least - 3 * scatter) / allowance)
    return max(limits)


def compare(curve: Curve, conversion: Conversion, bound: Bound) -> Comparison | None:
    """Compare, given all constants; None if the run ends before the theorem applies."""
    t = curve.t
    logged = curve.mean
    bounds = bound_at_steps(bound, t, conversion.averaged or conversion.is_weighted)
    if not np.isfinite(bounds[-1]):
        return None

    # The ratios measured / bound, in windows that span a factor of 4 in steps, the last one first.
    lower, upper = (factor_value(x, bound.values) for x in (conversion.lower, conversion.upper))
    measured = running_mean(t, curve.runs, interpolate=False) if conversion.averaged else curve.runs
    if conversion.is_weighted:
        measured = running_weighted_mean(t, curve.runs, bound.values)
    ratios = (measured - curve.resolution) / bounds
    stochastic = any(bound.values[x] for x in NOISE_CONSTANTS if x in bound.symbols)
    window_index = np.floor(np.log(t[-1] / t) / math.log(4))
    windows = [np.flatnonzero(window_index == k) for k in np.unique(window_index)]

    # A window's limit above 1 is a violation. `final` is the weaker test for "exceeded".
    if stochastic:
        # Early windows hold few independent values, however smooth they look. With decreasing step
        # sizes, so do all windows.
        slack = ONE_RUN_SLACK if "gam" in bound.symbols else 3 * ONE_RUN_SLACK
        allowances = [1 + (slack * 2**k - 1) / len(ratios) ** 0.5 for k in range(len(windows))]
        limits = [
            _lower_limit(ratios[:, window], logged[window], allowance)
            for window, allowance in zip(windows, allowances, strict=True)
        ]
        final = max(
            _lower_limit(ratios[:, windows[0]], logged[windows[0]], 1.1),
            float(ratios[:, -1].mean()) / ONE_RUN_SLACK if conversion.averaged else 0.0,
            float(ratios[:, windows[0]].mean()) / 3 if logged.min() >= 0 else 0.0,
        )
    else:
        limits = [float(ratios[:, window].mean(axis=0).max()) / (1 + 1e-3) for window in windows]
        final = max(limits)

    # The theorem's quantity lies between `lower` and `upper` times the logged one.
    index = len(t) - 1
    status = "unresolved"
    if lower and lower * max(limits) > 1:
        window = windows[int(np.argmax(limits))]
        index = int(window[ratios[:, window].mean(axis=0).argmax()])
        status = "violated"
    elif lower and lower * final > 1:
        status = "exceeded"
    elif upper and upper * (final if lower == upper else ratios[:, windows[0]].mean()) <= 1:
        status = "met"

    value = max(float(measured[:, index].mean()), 0.0)
    low, high = (None if x is None else x * value for x in (lower, upper))
    vacuous = bool(bounds[-1] >= (upper or lower or math.inf) * logged[0])
    return Comparison(status, int(t[index]), float(bounds[index]), low, high, vacuous)
