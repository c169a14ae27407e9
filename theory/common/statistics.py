"""Means, ratios and slopes with confidence intervals for small numbers of seeds.

A bound counts as violated only if the lower confidence limit of measured / bound exceeds 1, since
half of the point estimates of a tight bound do. Intervals use Student's t distribution.
"""

from dataclasses import dataclass
from functools import cache
from typing import Any

import numpy as np
lazy from scipy.special import stdtrit

from theory.common.arrays import Floats

COVERAGE = 0.9973  # two-sided coverage of three standard deviations of a normal distribution
_STAKES = (0.01, 0.03, 0.1, 0.25, 0.5, 0.99)  # small ones suit samples with a large variance
_BISECTIONS = 12  # they find a limit to 0.03 % of the mean


@dataclass(frozen=True)
class Estimate:
    """A point estimate and its interval."""

    value: float
    low: float
    high: float


@cache
def t_quantile(samples: int, coverage: float) -> float:
    """Return the two-sided quantile of Student's t with samples - 1 degrees of freedom."""
    return float(stdtrit(samples - 1, (1 + coverage) / 2))


def mean(samples: Any, coverage: float = COVERAGE) -> Estimate:
    """Estimate a mean from independent samples (S,); one sample is taken as exact."""
    x = np.asarray(samples, dtype=np.float64)
    value = float(x.mean())
    if x.size == 1 or not np.isfinite(value):
        return Estimate(value, value, value)
    half_width = t_quantile(x.size, coverage) * float(x.std(ddof=1)) / np.sqrt(x.size)
    return Estimate(value, value - half_width, value + half_width)


def ratio(numerator: Any, denominator: Any, coverage: float = COVERAGE) -> Estimate:
    """Estimate E numerator / E denominator from paired samples (S,).

    The interval is that of the mean of numerator - value * denominator (delta method). Only zero
    satisfies a bound of zero, so 0 / 0 is 0 and any other x / 0 is infinite.
    """
    num = np.asarray(numerator, dtype=np.float64)
    den = np.broadcast_to(np.asarray(denominator, dtype=np.float64), num.shape)
    scale = float(den.mean())
    if scale == 0:
        value = 0.0 if not np.any(num) else float("inf")
        return Estimate(value, value, value)
    value = float(num.mean()) / scale
    if not np.isfinite(value):
        return Estimate(value, value, value)
    residual = mean((num - value * den) / scale, coverage)
    return Estimate(value, value + residual.low, value + residual.high)


def nonnegative_mean_limit(samples: Floats, level: float) -> float:
    """Return a lower confidence limit of the mean of independent, nonnegative samples (S,).

    If the mean is m, the product of 1 + stake (x / m - 1) over the samples is a nonnegative
    martingale. By Ville's inequality it ever reaches 1 / `level` with probability at most `level`.
    So the limit holds for any distribution, and samples may be added until it is high enough.
    """
    threshold = np.log(len(_STAKES) / level)
    low = 0.0
    high = float(samples.mean())
    for _ in range(_BISECTIONS if high else 0):
        middle = (low + high) / 2
        evidence = np.log1p(np.outer(_STAKES, samples / middle - 1)).sum(axis=1).max()
        if evidence >= threshold:
            low = middle
        else:
            high = middle
    return low


def _fit(x: Floats, y: Floats) -> Floats:
    """Return least-squares slopes of rows y (..., m) over x (m,), m >= 2."""
    if len(x) < 2:
        raise ValueError("a slope needs two points")
    centred = x - x.mean()
    slopes: Floats = (y @ centred) / (centred @ centred)
    return slopes


def slope(x: Any, samples: Any, coverage: float = 0.95) -> Estimate:
    """Estimate the slope of log E[samples] against log x by the jackknife over seeds.

    The estimate is the mean of the jackknife pseudo-values, with a Student's t interval. Bootstrap
    percentiles would be too narrow for few seeds. A single seed is taken as exact.

    `x` has m points, and `samples` (S, m), with positive means.
    """
    log_x = np.log(np.asarray(x, dtype=np.float64))
    rows = np.asarray(samples, dtype=np.float64)
    value = float(_fit(log_x, np.log(rows.mean(axis=0))))
    seeds = len(rows)
    if seeds == 1:
        return Estimate(value, value, value)
    means = (np.delete(rows, seed, axis=0).mean(axis=0) for seed in range(seeds))
    leave_one_out = np.array([_fit(log_x, np.log(row)) for row in means])
    return mean(seeds * value - (seeds - 1) * leave_one_out, coverage)


def exact_slope(x: Any, values: Any) -> Estimate:
    """Fit the log-log slope of noise-free `values` against `x`, both (m,).

    The interval spans the slopes between neighbouring points, so it shows how far the curve is from
    a power law.
    """
    log_x = np.log(np.asarray(x, dtype=np.float64))
    logs = np.log(np.asarray(values, dtype=np.float64))
    local_slopes = np.diff(logs) / np.diff(log_x)
    return Estimate(float(_fit(log_x, logs)), float(local_slopes.min()), float(local_slopes.max()))
