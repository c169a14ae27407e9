"""The optimal sampling probabilities minimize the variance of unbiased sparsification."""

import numpy as np
import pytest

from theory.communication.compressors.outcomes import MOMENTS


@pytest.mark.parametrize("k", [1, 3])
def test_optimal_probabilities_minimize_variance(k: int) -> None:
    rng = np.random.default_rng(k)
    x = rng.standard_normal((50, 8)) ** 3
    least = MOMENTS["optimal"](x, k)[1]
    found = []
    for power in np.linspace(0, 2, 21):  # from uniform to proportional to x^2
        for _ in range(20):
            p = np.abs(x) ** power * np.exp(0.1 * rng.standard_normal(x.shape))
            p = np.minimum(p * k / p.sum(axis=-1, keepdims=True), 1)
            found.append((x**2 * (1 / p - 1)).sum(axis=-1))
    best = np.min(found, axis=0)
    assert (best >= least * (1 - 1e-12)).all()
    assert np.median(best / least) < 1.5  # and some come close


def test_uniform_probabilities_are_optimal_only_for_equal_magnitudes() -> None:
    x = np.array([[1.0, 1, 1, 1], [4.0, 1, 1, 1]])
    assert MOMENTS["optimal"](x, 2)[1] / MOMENTS["randk"](x, 2)[1] == pytest.approx([1, 6 / 19])
