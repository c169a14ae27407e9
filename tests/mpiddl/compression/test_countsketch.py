"""Count sketch: heavy-hitter recovery, and the bias and variance of its estimates."""

import numpy as np
import pytest

from mpiddl.compression import MessageKey
from mpiddl.compression.channels import parse_channel
from mpiddl.compression.countsketch import _median
from mpiddl.errors import ConfigurationError


def aggregate(text, vectors, seed=0):
    """Return the averaged sketch and the recovered mean of `vectors` (n, b)."""
    states = [
        parse_channel(text).open(v, MessageKey(seed, i, 0)).average(v)
        for i, v in enumerate(vectors)
    ]
    counters = np.mean([next(state) for state in states], axis=0)
    mean = np.mean([state.send(counters.copy()) for state in states], axis=0)
    with pytest.raises(StopIteration) as stop:
        states[0].send(mean)
    return counters, stop.value.value


@pytest.mark.parametrize("b", [100, 999, 4000])
def test_heavy_hitters_of_the_mean_are_recovered(b):
    """They are small on each rank, among entries that cancel: top-k of a rank would miss them."""
    rng, k = np.random.default_rng(b), b // 20
    mean, noise = 0.01 * rng.standard_normal(b), 10 * rng.standard_normal(b)
    heavy = rng.choice(b, k, replace=False)
    mean[heavy] = rng.choice([-1, 1], k) * (1 + rng.random(k))
    decoded = aggregate(
        f"countsketch:{k / b},rows=5,columns=8", np.array([mean + noise, mean - noise])
    )[1]
    assert (decoded[heavy] != 0).mean() > 0.95
    assert np.allclose(decoded[decoded != 0], mean[decoded != 0], atol=1e-14)


@pytest.mark.slow
def test_estimates_are_unbiased_with_the_predicted_variance():
    v, k = np.zeros(40), 2
    v[3], v[4:] = 0.5, np.random.default_rng(0).standard_normal(36)
    errors = []
    for seed in range(1500):
        state = parse_channel("countsketch:0.05,rows=1").open(v, MessageKey(seed, 0, 0))
        row, place, sign = next(
            (row, places.start + 3 - entries.start, sign)
            for row, entries, places, sign in state._hash_slices(40)
            if entries.start <= 3 < entries.stop
        )
        errors.append(sign * next(state.average(v)).reshape(1, -1)[row, place] - v[3])
    variance = (v[4 * k :] ** 2).sum() / (4 * k)  # entries of one block never collide
    assert abs(np.mean(errors)) < 4 * np.sqrt(variance / 1500)
    assert np.mean(np.square(errors)) == pytest.approx(variance, rel=0.15)
    assert variance <= (v**2).sum() / (4 * k)


@pytest.mark.parametrize("rows", [1, 3, 5, 9])
def test_median_matches_numpy(rows):
    seen = np.random.default_rng(rows).integers(-5, 5, (rows, 200)).astype(np.float32)
    assert np.array_equal(_median(seen.copy()), np.median(seen, axis=0))


@pytest.mark.parametrize("text", ["rows=2", "rows=0", "columns=0", "rows=1.5", "columns=yes"])
def test_invalid_options_are_rejected(text):
    with pytest.raises(ConfigurationError, match="use countsketch:0.1,rows=3"):
        parse_channel(f"countsketch:0.1,{text}")
