"""Seeded loss curves with many kinds of noise, and how often their ends are misjudged.

    python -m tests.mpiddl_extras.logs.noisy_curves FIRST_SEED COUNT

counts the curves in which `theory check` finds a rise at the end, when they are healthy and when
their last points are back at the initial loss. They have five shapes, 30 to 3,000 points, and noise
of 1 to 30 % of the loss (three times as much if it is log-normal). docs/performance.md has the
results for 1,000 seeds from 10,000, which were not used to develop the rule.
"""

import sys

import numpy as np
from scipy.signal import lfilter

from mpiddl_extras.logs.reading.reader import LoggedSeries
from mpiddl_extras.logs.symptoms import find_late_rise

DESCENTS = [  # from 1 towards 0, as the share x of the run goes from 0 to 1
    lambda x: 1 / np.sqrt(1 + 100 * x),
    lambda x: 1 / (1 + 50 * x),
    lambda x: np.exp(-8 * x),
    lambda x: (1 + np.cos(np.pi * x)) / 2,
    lambda x: 0.5 ** np.floor(3.3 * x) / (1 + 5 * x),
]
NOISES = {  # n factors of the loss, with a spread of about s
    "Gaussian": lambda rng, n, s: 1 + s * rng.normal(size=n),
    "Log-normal": lambda rng, n, s: rng.lognormal(sigma=3 * s, size=n),
    "Student's t, 3 degrees of freedom": lambda rng, n, s: 1 + s * rng.standard_t(3, size=n),
    "Autocorrelated": lambda rng, n, s: np.exp(lfilter([s / 2], [1, -0.9], rng.normal(size=n))),
    "A sawtooth in each epoch": lambda rng, n, s: (
        1 + s * (rng.normal(size=n) / 3 - np.arange(n) / rng.uniform(3, n / 8) % 1)
    ),
    "Spikes in 1 % of the points": lambda rng, n, s: (
        1 + s * rng.normal(size=n) + (rng.random(n) < 0.01) * rng.exponential(size=n)
    ),
}


def noisy_curve(noise, seed, collapsed=0):
    """Return a healthy run, except that its last `collapsed` points are at the initial loss."""
    rng = np.random.default_rng(seed)
    points = rng.choice([30, 100, 300, 1000, 3000])
    mean = rng.choice([0, 0.1, 0.4]) + rng.choice(DESCENTS)(np.linspace(0, 1, points))
    mean[points - collapsed :] = mean[0]
    factors = NOISES[noise](rng, points, rng.choice([0.01, 0.03, 0.1, 0.3]))
    return LoggedSeries(np.arange(points) * (3000.0 // points), (mean * factors).round(4))


def alarms(noise, seeds, collapsed=0):
    return sum(bool(find_late_rise("loss", noisy_curve(noise, seed, collapsed))) for seed in seeds)


if __name__ == "__main__":
    first, count = map(int, sys.argv[1:])
    for noise in NOISES:
        counts = (alarms(noise, range(first, first + count), last) for last in (0, 1, 3, 10))
        print("|", noise, "|", " | ".join(map(str, counts)), "|")
