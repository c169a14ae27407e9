"""The coarse shape of a curve: whether it falls, rises, stays level or freezes.

The thresholds are heuristics. docs/performance.md has the error rates of the verdicts.
"""

import math
from dataclasses import dataclass

import numpy as np
from scipy.signal import detrend
from scipy.stats import linregress

from mpiddl_extras.logs.quantities import Curve

RECENT_CHANGES = 4  # changes before a constant stretch that show whether the curve slowed down
SIGMAS = 4.0  # standard errors that make a difference significant
WEAK_SIGMAS = 2  # standard errors that only hint at a difference
MIN_LATE_VALUES = 7  # the noise at the end is estimated from at least this many values
EARLY_VALUES = 20  # the noise at the start is estimated from this many

# Changes, relative to the curve's level.
MIN_CHANGE = 0.05  # a smaller rise above the start, or drop of the fitted line, is ignored
MIN_ENDPOINT_CHANGE = 0.2  # from the first value to the end; it hints at a trend
MAX_DROP_ERROR = 0.3  # a larger standard error of the line's drop could hide a trend
CLEAR_RISE = 3  # a second half above this multiple of the start has risen, whatever its noise

# A frozen curve.
ZERO_RESOLUTIONS = 10  # a value within this many rounding units of zero has converged
MIN_JUMP_TO_ZERO = 1e-4  # unless it is a gradient that jumped there from this share of its peak
MIN_FROZEN_VALUES = 5  # in the constant stretch
ABRUPT_RESOLUTIONS = 20  # each recent change must exceed this many rounding units
DYING_OUT = 0.1  # changes that shrink to this share of those before them are converging


@dataclass(frozen=True)
class Trend:
    """A comparison of the end of a curve with its earlier parts."""

    start: float  # the first value
    end: float  # the mean of the last tenth
    lowest: float  # the lowest mean of any tenth
    noise: float  # the standard deviation of one value near the end
    fall: float  # the largest significant decrease from an earlier level to the end
    rise: float  # the largest such increase
    too_noisy: bool  # to rule out a substantial change
    above_start: bool  # by a significant amount, at the end
    growing: bool  # throughout the second half


def measure_trend(curve: Curve) -> Trend:
    """Describe a curve of at least 10 points."""
    y = curve.mean
    tenths = np.array([part.mean() for part in np.array_split(y, 10)])
    size = len(y) // 10
    noise = float(detrend(y[-max(len(y) // 4, MIN_LATE_VALUES) :]).std(ddof=2))
    end = float(tenths[-1])
    error = noise / math.sqrt(size)

    # Significant falls to the end, from the first 1, 2, 4, ... values or from an early tenth.
    prefix_means = [(float(y[: 2**k].mean()), 2**k) for k in range((len(y) // 3).bit_length())]
    early_tenths = [(float(level), size) for level in tenths[:5]]
    falls = []
    for level, count in prefix_means + early_tenths:
        threshold = SIGMAS * math.hypot(noise / math.sqrt(count), error) + curve.resolution
        # Noise may be skewed, so a single value must also exceed the whole second half.
        is_reliable = count > 1 or level > y[len(y) // 2 :].max() + WEAK_SIGMAS * noise
        if level - end > threshold and is_reliable:
            falls.append(level - end)

    # A line in log t uses all values, so it can show a fall that no two levels do.
    line = linregress(np.log(curve.t), y)
    span = math.log(curve.t[-1] / curve.t[0])
    drop = -float(line.slope) * span
    stderr = float(np.nan_to_num(line.stderr)) * span
    if drop > SIGMAS * stderr + curve.resolution and y[0] - end > noise:
        falls.append(min(drop, float(y[0]) - end))
    line_may_fall = drop > WEAK_SIGMAS * stderr + MIN_CHANGE * abs(end)
    ends_may_differ = abs(y[0] - end) > WEAK_SIGMAS * noise + MIN_ENDPOINT_CHANGE * abs(end)

    # A rise above the start. A second difference has 6 times the variance of one value.
    early_noise = min(noise, float(np.diff(y[:EARLY_VALUES], 2).std()) / math.sqrt(6))
    growing = bool((np.diff(tenths[4:]) > curve.resolution).all())
    end_error = 0 if growing else error
    above_first_values = all(end > level for level, _ in prefix_means[:3])
    above_start = above_first_values and any(
        end - level > SIGMAS * math.hypot(early_noise / math.sqrt(count), end_error)
        for level, count in prefix_means
    )
    above_start |= bool(y[len(y) // 2 :].min() > CLEAR_RISE * y[0] > 0)

    # A rise from the lowest tenth.
    rise = end - float(tenths.min())
    # Values at a noise floor are correlated, so a rise must exceed the scatter of single values.
    significant = rise > SIGMAS * (error if growing else noise) + curve.resolution

    return Trend(
        start=float(y[0]),
        end=end,
        lowest=float(tenths.min()),
        noise=noise,
        fall=max(falls, default=0.0),
        rise=rise if significant else 0.0,
        too_noisy=bool(line_may_fall or ends_may_differ or stderr > MAX_DROP_ERROR * abs(end)),
        above_start=above_start and end - y[0] > MIN_CHANGE * abs(y[0]),
        growing=growing,
    )


def frozen_from(curve: Curve) -> int | None:
    """Return the index from which the value stays identical, unless it converged there.

    A converging curve changes less and less until rounding hides it. A frozen one stops abruptly.
    """
    y = curve.mean
    changes = np.flatnonzero(np.diff(y))
    zeroed = curve.column.startswith("grad") and len(changes) >= RECENT_CHANGES  # a detached graph
    zeroed = zeroed and abs(y[changes[-1]]) > MIN_JUMP_TO_ZERO * y.max()
    if abs(y[-1]) <= ZERO_RESOLUTIONS * curve.resolution and not zeroed:
        return None
    if not len(changes):
        return 0 if curve.min_is_zero or curve.t[0] == 1 else None

    # The constant stretch must cover a fifth of the values or of the steps.
    index = int(changes[-1]) + 1
    is_brief = len(y) - index < len(y) // 5 and curve.t[index] > 0.8 * curve.t[-1]
    if len(y) - index < MIN_FROZEN_VALUES or is_brief:
        return None

    # The changes before it must not have been dying out.
    recent = np.abs(np.diff(y[: index + 1]))[-RECENT_CHANGES:]
    above_rounding = recent.min() > ABRUPT_RESOLUTIONS * curve.resolution
    kept_pace = recent[-2:].sum() > DYING_OUT * recent[:2].sum()
    return index if above_rounding and kept_pace else None
