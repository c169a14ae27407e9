"""Exact moments of local SGD with heterogeneous curvature, compared with simulation."""

import numpy as np
import pytest

from mpiddl_extras.experiments.exact.curvature import HeterogeneousCurvature
from theory.testbed.exact.moments import moments
from theory.testbed.trial import Trial

SEEDS, D = 4000, 3


def simulated(model: HeterogeneousCurvature, H: int, T: int, gam: float) -> np.ndarray:
    """Return the mean models of many seeds at t = 0 .. T, (T + 1, S, d); u is the first axis."""
    rng = np.random.default_rng(5)
    a, shift = 1 + model.curvature_spread * model.c, np.sqrt(model.zeta2) * model.c
    x = np.zeros((SEEDS, model.n, D))
    means = [x.mean(axis=1)]
    for t in range(T):
        g = a[:, None] * x + np.sqrt(model.sigma2 / D) * rng.standard_normal(x.shape)
        g[:, :, 0] += shift
        x = x - gam * g
        if (t + 1) % H == 0:
            x[...] = x.mean(axis=1, keepdims=True)
        means.append(x.mean(axis=1))
    return np.array(means)


@pytest.mark.parametrize(("n", "H", "gam"), [(2, 4, 0.2), (3, 6, 0.3), (5, 1, 0.5)])
def test_mean_and_variance_match_simulation(n, H, gam):
    model = HeterogeneousCurvature(n, curvature_spread=0.5, zeta2=4.0, sigma2=2.0)
    means = simulated(model, H, 12, gam)
    mean, variance = model.moments(H, 12, gam)
    error = 4 * np.sqrt(variance / SEEDS)
    assert np.all(abs(means[:, :, 0].mean(axis=1) - mean) <= error + 1e-12)
    assert np.all(abs(means[:, :, 1].mean(axis=1)) <= error + 1e-12)
    assert means.var(axis=1).sum(axis=1)[1:] == pytest.approx(variance[1:], rel=0.1)


def test_equal_curvature_matches_the_homogeneous_moments():
    known = moments(
        Trial("local-sgd-nonconvex", "iso", 4, 24, 0.2, H=8, options={"radius": 0.0, "zeta2": 3.0})
    )
    mean, variance = HeterogeneousCurvature(4, curvature_spread=0.0, zeta2=3.0, sigma2=1.0).moments(
        8, 24, 0.2
    )
    assert mean == pytest.approx(np.zeros(25), abs=1e-15)
    assert variance == pytest.approx(known.distance2)


def test_local_steps_bias_the_mean_model():
    model = HeterogeneousCurvature(4, curvature_spread=0.5, zeta2=1.0, sigma2=1.0)
    synchronous, local = model.moments(1, 64, 0.1)[0], model.moments(8, 64, 0.1)[0]
    assert synchronous == pytest.approx(np.zeros(65), abs=1e-15)
    assert local[-1] == pytest.approx(0.1 * 7 * 0.5 / 2, rel=0.3)


def test_disagreement_is_gradient_heterogeneity_at_the_mean_model():
    model = HeterogeneousCurvature(6, curvature_spread=0.4, zeta2=2.0, sigma2=0.0)
    mean, variance = model.moments(4, 8, 0.3)
    gradients = [
        model.curvature_spread * model.c * m + np.sqrt(model.zeta2) * model.c for m in mean
    ]
    assert model.heterogeneity(mean, variance) == pytest.approx(
        max(np.mean(g**2) for g in gradients)
    )
