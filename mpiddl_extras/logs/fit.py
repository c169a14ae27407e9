"""The floor and the exponent of a noisy curve.

Values are averaged in bins of equal width in log t before any logarithm is taken, so that noise
causes no bias and late steps do not outweigh early ones. The floor is c in the weighted
least-squares fit of c + A (1 + t/t0)^p, which includes geometric decay as p -> -inf. The exponent
is the log-log slope of the excess over the floor, in the last decade in which that is measurable.

The thresholds are heuristics. docs/performance.md has the error rates of the verdicts.
"""

import math
from dataclasses import dataclass
from itertools import pairwise, product
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray
from scipy import stats
from scipy.optimize import nnls

from mpiddl_extras.logs.quantities import Curve, running_mean
from theory.common.statistics import Estimate, mean, slope
from theory.testbed import Floats

COVERAGE = 0.95
BINS_PER_DECADE = 8
MIN_NOISE_SAMPLES = 12  # a bin with fewer values takes its noise from its neighbours too
MODEL_ERROR = 0.02  # relative deviation from the fitted form that is expected without noise
PLATEAU_SLOPE = 0.1  # the largest magnitude, in a log-log plot
POWERS = (*np.arange(-0.05, -1.5, -0.05), -1.5, -1.75, -2, -2.5, -3, -4, -6, -10, -30)
ZERO = Estimate(0.0, 0.0, 0.0)

# Bins and their noise.
MIN_BINS = 12  # a short curve gets narrower bins, so that this many span it
MEDIAN_SECOND_DIFFERENCE = 1.65  # of independent normal noise, in sigmas: 0.6745 sqrt(6)
NOISE_SIGMAS = 3  # a bin within this many standard errors of a level is not above it
MAX_CORRELATION = 0.8  # of neighbouring residuals; it widens a slope's interval threefold

# The floor.
MIN_FLOOR_BINS = 6  # in the fit of the asymptote
FLOOR_PARAMETERS = 4  # c, A, t0 and p
PLAUSIBLE_MISFIT = 4  # the excess of chi-square at two standard deviations
MIN_FLOOR_SHARE = 0.3  # an asymptote that may be below this share of the last bin is no floor
LATE_BATCHES = 5  # the means of this many parts of the second half give its level's interval

# A constant slope.
MAX_STEADY_INTERVAL = 0.6  # a slope with a wider interval is too uncertain to compare
STEADY_ATOL = 0.06  # slopes are the same within STEADY_ATOL + STEADY_RTOL |their mean|
STEADY_RTOL = 0.2
POWER_LAW_ERROR = 0.002  # the relative error that even a bin without noise is allowed
POWER_LAW_SIGMAS = 1.5  # the largest median residual of a power law, in standard errors


class Bins(NamedTuple):
    """Bin centres (k,), the means of each run (S, k), their mean and its standard error (k,)."""

    t: Floats
    runs: Floats
    y: Floats
    error: Floats


@dataclass(frozen=True)
class Exponent(Estimate):
    """A log-log slope with its 95 % interval, fitted from step `first` to `last`."""

    first: float
    last: float

    def __str__(self) -> str:
        interval = f"[{self.low:.2f}, {self.high:.2f}]"
        return f"{self.value:.2f} {interval} on steps {self.first:.0f} to {self.last:.0f}"


@dataclass(frozen=True)
class Fit:
    """What was measured on a curve; None where it is absent or cannot be measured."""

    floor: Estimate | None  # the level that the curve approaches; it includes an unknown f*
    plateau: bool  # measurably flat over the last three quarters of the run
    converged: bool  # ends at zero, within noise and rounding
    exponent: Exponent | None  # of the logged values' excess over the floor
    average: Exponent | None  # of their running mean's excess over the floor
    tail: Exponent | None  # without subtracting the floor, in the last factor of 4 in steps
    raw: Exponent | None  # likewise, in the last decade
    overall: Exponent | None  # likewise, in the last two decades
    steady: bool  # the slope is constant over the last two decades
    power_law: bool  # the slope is constant over the whole run
    shift: float  # added to the steps


def log_bins(t: Floats, runs: Floats) -> Bins:
    """Average `runs` (S, m) in bins of equal width in log t."""
    width = min(1 / BINS_PER_DECADE, math.log10(t[-1] / t[0]) / MIN_BINS) or 1.0
    starts = np.flatnonzero(np.diff(np.floor(np.log10(t[-1] / t) / width), prepend=-1))
    counts = np.diff(starts, append=len(t))
    means = np.add.reduceat(runs, starts, axis=1) / counts

    # Second differences remove the trend, so their median size measures the noise.
    diff2 = np.abs(np.diff(runs.mean(axis=0), 2)) if len(t) > 2 else np.zeros(1)
    noise = []
    for start, count in zip(starts.tolist(), counts.tolist(), strict=True):
        first = max(0, min(start, len(diff2) - MIN_NOISE_SAMPLES))
        stop = start + max(count, MIN_NOISE_SAMPLES)
        noise.append(np.median(diff2[first:stop]) / MEDIAN_SECOND_DIFFERENCE)

    centres = np.exp(np.add.reduceat(np.log(t), starts) / counts)
    return Bins(centres, means, means.mean(axis=0), np.array(noise) / np.sqrt(counts))


def _slope(bins: Bins, window: NDArray[np.bool_], floor: Estimate = ZERO) -> Exponent | None:
    """Fit a slope whose interval covers the residuals, the seeds and the floor's interval."""
    window = window & (bins.y > floor.value)
    t = bins.t[window]
    y = bins.y[window]
    runs = bins.runs[:, window] - floor.value
    if len(t) < 3:
        return None

    # Student's interval of a least-squares slope, widened for correlated neighbouring residuals.
    x = np.log(t)
    logs = np.log(y - floor.value)
    line = stats.linregress(x, logs)
    residuals = logs - line.intercept - line.slope * x
    correlation = residuals[1:] @ residuals[:-1] / (residuals @ residuals + 1e-300)
    correlation = np.clip(correlation, 0, MAX_CORRELATION)
    half_width = stats.t.ppf((1 + COVERAGE) / 2, len(t) - 2) * np.nan_to_num(line.stderr)
    half_width *= math.sqrt((1 + correlation) / (1 - correlation))

    # The jackknife takes logarithms, so the mean must stay positive without any one seed.
    if len(runs) > 2 and (runs.sum(axis=0) > runs).all():
        jackknife = slope(t, runs, coverage=COVERAGE)
        half_width = max(half_width, jackknife.high - jackknife.value)

    # Fit again with the floor at the ends of its interval.
    levels = (floor.low, floor.value, min(floor.high, (floor.value + y.min()) / 2))
    slopes = [np.polyfit(x, np.log(y - level), 1)[0] for level in levels]
    return Exponent(
        value=float(line.slope),
        low=float(min(slopes) - half_width),
        high=float(max(slopes) + half_width),
        first=float(t[0]),
        last=float(t[-1]),
    )


def _exponent(bins: Bins, floor: Estimate, margin: float, span: float = 10) -> Exponent | None:
    """Fit the last factor `span` of steps in which the excess is above noise and `margin`."""
    # The window ends before the first bin after the peak whose excess is not significant.
    significant = bins.y - floor.value > np.maximum(NOISE_SIGMAS * bins.error, margin)
    peak = int(bins.y.argmax())
    insignificant = np.flatnonzero(~significant[peak:]).tolist()
    last = max(peak + insignificant[0] - 1, 0) if insignificant else len(significant) - 1

    # It has at least three bins. It leaves out the rise to the peak if enough remains.
    first = min(bins.t[last] / span, bins.t[max(last - 2, 0)])
    if bins.t[peak] < bins.t[last] / 3 and peak <= last - 2:
        first = max(first, bins.t[peak])
    return _slope(bins, (bins.t >= first) & (bins.t <= bins.t[last]), floor)


def _asymptote(bins: Bins, min_level: float, resolution: float) -> Estimate:
    """Fit c >= min_level on a grid of p and t0; the interval is that of the profile likelihood."""
    # Use the last two decades, as far as they follow the peak.
    start = max(bins.y.argmax(), np.searchsorted(bins.t, bins.t[-1] / 100))
    start = max(min(start, len(bins.t) - MIN_FLOOR_BINS), 0)
    t = bins.t[start:]
    y = bins.y[start:] - min_level
    error = bins.error[start:]

    # A bin may miss the model by its noise, by a share of its excess, and by rounding.
    excess = y - y.min()
    scale = np.hypot(error, MODEL_ERROR * (excess + np.quantile(excess, 0.25))) + resolution

    # For given p and t0 the model is linear in c and A: nonnegative least squares.
    levels = []
    misfits = []
    for power, shift in product(POWERS, (0, *np.geomspace(t[0] / 10, 30 * t[-1], 24))):
        design = np.column_stack([np.ones(len(t)), ((t + shift) / (t[0] + shift)) ** power])
        solution, norm = nnls(design * (scale.min() / scale)[:, None], y / scale, maxiter=100)
        levels.append(min_level + float(solution[0] * scale.min()))
        misfits.append(norm**2)

    # A level is plausible if its chi-square is near the best; less near if that fits badly.
    best = int(np.argmin(misfits))
    threshold = PLAUSIBLE_MISFIT * max(1, misfits[best] / max(len(t) - FLOOR_PARAMETERS, 1))
    plausible = np.array(levels)[np.array(misfits) <= misfits[best] + threshold]
    half = math.sqrt(threshold / np.sum(scale**-2))  # of c alone, at one point of the grid
    low = float(plausible.min()) - half
    high = float(plausible.max()) + half
    return Estimate(levels[best], max(low, min_level), high)


def _is_steady(bins: Bins) -> bool:
    """Whether each third of the last two decades has the same, precisely known slope."""
    edges = bins.t[-1] * np.geomspace(0.01, 1, 4)
    slopes = []
    for low, high in pairwise(edges):
        third = _slope(bins, (bins.t >= low) & (bins.t <= high))
        if third and third.high - third.low < MAX_STEADY_INTERVAL:
            slopes.append(third.value)
    if len(slopes) < 3:
        return False
    return bool(np.ptp(slopes) < STEADY_ATOL + STEADY_RTOL * abs(np.mean(slopes)))


def _is_power_law(bins: Bins) -> bool:
    """Whether one line fits all bins in a log-log plot, within their noise."""
    if bins.y.min() <= 0:
        return False
    x = np.log(bins.t)
    logs = np.log(bins.y)
    weights = 1 / np.hypot(bins.error / bins.y, POWER_LAW_ERROR)
    residuals = logs - np.polyval(np.polyfit(x, logs, 1, w=weights), x)
    return bool(np.median(np.abs(weights * residuals)) < POWER_LAW_SIGMAS)


def fit(curve: Curve, shift: float = 0.0) -> Fit:
    """Measure a curve of at least 10 points; exponents are those of t + shift."""
    t = curve.t + shift
    y = curve.mean
    resolution = curve.resolution
    bins = log_bins(t, curve.runs)

    # The level of the second half, and whether the curve ends at zero.
    late = y[min(np.searchsorted(curve.t, curve.t[-1] / 2), len(y) - LATE_BATCHES) :]
    batches = np.array([part.mean() for part in np.array_split(late, LATE_BATCHES)])
    level = mean(batches, COVERAGE)
    noisy_zero = late.min() < 0 and bins.y[-1] <= NOISE_SIGMAS * bins.error[-1]
    converged = curve.min_is_zero and bool(batches[-1] <= resolution or noisy_zero)

    # The slopes of the curve as it is.
    tail = _slope(bins, bins.t >= bins.t[-1] / 4)
    steady = _is_steady(bins)
    positive = bins._replace(error=0 * bins.error) if y.min() >= 0 else bins  # however noisy
    decade = _exponent(positive, ZERO, resolution, span=10)
    two_decades = _exponent(positive, ZERO, resolution, span=100)
    plateau = bool(curve.min_is_zero and not converged and tail and tail.low > -2 * PLATEAU_SLOPE)
    plateau = plateau and tail is not None and abs(tail.value) < PLATEAU_SLOPE

    # The floor is the late level of a flat curve, and otherwise the fitted asymptote.
    floor: Estimate | None = None
    if not converged:
        lowest = 0.0 if curve.min_is_zero or y.min() >= 0 else float(y.min() - np.ptp(y))
        limit = _asymptote(bins, lowest, resolution)
        if tail and tail.high >= 0 and decade and decade.value > -3 * PLATEAU_SLOPE:
            floor = level
        elif not curve.min_is_zero or limit.low > MIN_FLOOR_SHARE * bins.y[-1]:
            floor = limit

    # The slopes of the excess over the floor, where that is above the floor's uncertainty.
    base = floor or ZERO
    margin = resolution
    if floor and curve.min_is_zero:
        margin = max(margin, floor.value / 2, 2 * (floor.high - floor.value))
    elif floor:
        margin = max(margin, min(4 * (floor.high - floor.value), np.ptp(bins.y) / 20))
    exponent = _exponent(bins, base, margin) if floor else decade
    average = _exponent(log_bins(t, running_mean(curve.t, curve.runs)), base, margin)
    power_law = steady and _is_power_law(bins)
    return Fit(
        floor=floor,
        plateau=plateau,
        converged=converged,
        exponent=exponent,
        average=average,
        tail=tail,
        raw=decade,
        overall=two_decades,
        steady=steady,
        power_law=power_law,
        shift=shift,
    )
