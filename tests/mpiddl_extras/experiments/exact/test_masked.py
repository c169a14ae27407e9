"""Exact moments of error feedback with random sparsification."""

import numpy as np
import pytest

from mpiddl_extras.experiments.exact.masks import random_mask_distances


def recursion(n: int, q: float, gam: float, sigma2: float, T: int, keep: bool) -> np.ndarray:
    """|x_t|^2 averaged over many coordinates; the residual is discarded unless `keep`."""
    d, rng = 40_000, np.random.default_rng(0)
    x, e, found = np.zeros(d), np.zeros((n, d)), [0.0]
    for _ in range(T):
        p = gam * (x + rng.standard_normal((n, d)) * np.sqrt(sigma2)) + e
        decoded = (rng.random((n, d)) < q) * p
        x, e = x - decoded.mean(axis=0), (p - decoded) * keep
        found.append((x**2).mean())
    return np.array(found)


@pytest.mark.slow
@pytest.mark.parametrize(("n", "q"), [(1, 0.25), (3, 0.1), (4, 1.0)])
def test_exact_moments_match_simulation(n: int, q: float) -> None:
    known = random_mask_distances(n, q, 0.2, 2.0, 40)
    assert np.allclose(recursion(n, q, 0.2, 2.0, 40, True)[5:], known[5:], rtol=0.05)


def test_moments_differ_without_error_feedback() -> None:
    """Negative control: the residual is discarded."""
    known = random_mask_distances(3, 0.1, 0.2, 2.0, 40)
    assert not np.allclose(recursion(3, 0.1, 0.2, 2.0, 40, False)[5:], known[5:], rtol=0.5)


def test_full_density_reduces_to_sgd() -> None:
    gam, sigma2, n = 0.3, 1.5, 4
    stationary = gam**2 * sigma2 / n / (1 - (1 - gam) ** 2)
    assert random_mask_distances(n, 1.0, gam, sigma2, 200)[-1] == pytest.approx(stationary)
