"""Momentum: exact moments, tightness of the bound, and the effective step size."""

from dataclasses import replace

import numpy as np
import pytest

from tests.theory.trial_checks import all_runs, perturbation, squares
from theory.catalogue import THEOREMS
from theory.common.evaluation import CompiledExpression
from theory.testbed.exact.moments import has_exact_moments, moments
from theory.testbed.trial import Trial
from theory.verify.tightness import exact_ratios

NAME = "momentum-nonconvex"
HALF = Trial(NAME, "iso", n=8, T=100, lr=0.05, momentum=0.5)


def step_size(mom: float, fraction: float) -> float:
    """Return the step size at which the condition's left side equals `fraction`, for L = 1."""
    c = 2 * mom**2 / (1 - mom) ** 2
    eta = fraction if c == 0 else (np.sqrt(1 + 4 * c * fraction) - 1) / (2 * c)
    return float(eta * (1 - mom))


@pytest.mark.slow
@pytest.mark.parametrize("problem", ["iso", "spec", "het"])
def test_exact_moments_match_simulation(problem: str) -> None:
    trial = replace(HALF, problem=problem, seeds=400, n=4)
    exact, runs = moments(trial), all_runs(trial)
    x = runs.query[:, :, 0]
    np.testing.assert_allclose((x**2).sum(axis=-1).mean(axis=0), exact.distance2[:-1], rtol=0.3)
    assert squares(runs.gradient(runs.query)).mean() == pytest.approx(
        exact.gradient2[:-1].mean(), rel=0.03
    )
    assert perturbation(runs).mean() == pytest.approx(exact.perturbation[:-1].mean(), rel=0.03)


@pytest.mark.slow
@pytest.mark.sampled(pairs=True)
@pytest.mark.parametrize("mom", [0.0, 0.5, 0.9, 0.99])
@pytest.mark.parametrize("fraction", [0.1, 0.5])
@pytest.mark.parametrize("sigma2", [0.0, 1.0])
def test_bound_and_lemma_hold_exactly(mom: float, fraction: float, sigma2: float) -> None:
    """For every T; the slack comes from using only |g|^2 in the descent inequality."""
    options = {"sigma2": sigma2}
    trial = replace(HALF, T=800, lr=step_size(mom, fraction), momentum=mom, options=options)
    ratios, found = exact_ratios(trial), moments(trial)
    assert 0.25 < ratios.max() < 0.6
    eta = trial.lr / (1 - mom)
    drift, noise = found.gradient2[:-1].mean() / (1 - mom) ** 2, sigma2 / (trial.n * (1 - mom**2))
    assert found.perturbation[:-1].mean() <= 2 * (eta * mom) ** 2 * (drift + noise) + 1e-15


@pytest.mark.slow
def test_momentum_violates_the_bound_of_plain_sgd() -> None:
    """Negative control, noise alone: the step is gam / (1 - mom), ten times what is claimed."""
    run = replace(HALF, T=20000, lr=0.001, momentum=0.9, options={"radius": 0.0})
    exact = moments(run).gradient2[:-1].mean()
    claims = run.values()
    assert 9 < exact / THEOREMS["bsp-nonconvex"].at(**claims) < 10
    assert 0.3 < exact / THEOREMS[NAME].at(**claims) < 0.6


def test_workers_speed_up_the_tuned_bound() -> None:
    tuned = THEOREMS[NAME].tuned
    assert tuned is not None
    value = CompiledExpression(NAME, tuned.value)
    one, many = (value(HALF.values() | {"T": 1e8, "n": n}) for n in (1, 16))
    assert one / many == pytest.approx(4, rel=0.01)


def test_exact_moments_require_synchronous_momentum() -> None:
    assert has_exact_moments(HALF)
    for change in ({"H": 4}, {"topology": "ring"}, {"delay": 2}, {"noise": "shared"}):
        assert not has_exact_moments(replace(HALF, **change))
