"""Exact moments agree with simulation and satisfy the bounds for every T."""

from dataclasses import replace

import numpy as np
import pytest

from theory.catalogue import THEOREMS
from theory.common.statistics import mean
from theory.communication.mixing import mixing_matrix
from theory.testbed import Quadratic
from theory.testbed.exact.moments import has_exact_moments, moments
from theory.testbed.recursions.simulate import simulate
from theory.testbed.trial import Trial
from theory.verify.suite import TRIALS
from theory.verify.tightness import exact_ratios

LINEAR = [trial for trial in TRIALS if trial.control is None and has_exact_moments(trial)]
HET = Trial("dpsgd-nonconvex-atc", "het", 8, 60, 0.2, topology="ring", seeds=400)


def label(trial: Trial) -> str:
    return f"{trial.theorem} {trial.problem}"


@pytest.mark.parametrize(
    "trial",
    [t for t in LINEAR if t.theorem.startswith("bsp") and THEOREMS[t.theorem].is_tight],
    ids=label,
)
def test_shared_noise_violates_the_bounds(trial: Trial) -> None:
    """Negative control: the same comparison, with workers that draw the same noise."""
    assert exact_ratios(replace(trial, noise="shared")).max() > 1.5


@pytest.mark.slow
@pytest.mark.sampled(pairs=True)
@pytest.mark.parametrize("H", [1, 5])
@pytest.mark.parametrize("noise", ["own", "shared"])
@pytest.mark.parametrize("topology", ["complete", "ring", "alone"])
def test_exact_moments_match_simulation(topology: str, noise: str, H: int) -> None:
    trial = replace(HET, topology=topology, noise=noise, H=H)
    exact, run, oracle = moments(trial), simulate(trial), trial.oracle()
    for t in (1, H, 29, 59):
        xbar = run.virtual_iterates[:, t]
        spread = ((run.query_points[:, t] - xbar[:, None]) ** 2).sum(axis=-1).mean(axis=-1)
        seen = {
            "gradient2": (oracle.gradient(xbar) ** 2).sum(axis=-1),
            "gap": oracle.value(xbar),
            "distance2": (xbar**2).sum(axis=-1),
            "perturbation": spread,
        }
        for name, samples in seen.items():
            estimate = mean(samples, coverage=0.9999)
            slack = 1e-12 * (1 + abs(estimate.value))
            value = getattr(exact, name)[t]
            assert estimate.low - slack <= value <= estimate.high + slack, (name, t)


def test_exact_moments_match_the_full_covariance_recursion() -> None:
    """The same moments from means (n,) and covariances (n, n), with nothing diagonalised."""
    trial = replace(HET, H=3)
    oracle, w, exact = trial.oracle(), mixing_matrix("ring", 8), moments(trial)
    assert isinstance(oracle, Quadratic)
    mean_, covariance = np.repeat(oracle.x0[:, None], 8, axis=1), np.zeros((10, 8, 8))
    for t in range(trial.T):
        shrink = 1 - trial.lr * oracle.a
        mixing = w if (t + 1) % trial.H == 0 else np.eye(8)
        mean_ = (shrink[:, None] * mean_ - trial.lr * oracle.s.T) @ mixing.T
        fresh = trial.lr**2 * oracle.sigma2 / oracle.d * np.eye(8)
        covariance = mixing @ (shrink[:, None, None] ** 2 * covariance + fresh) @ mixing.T
    second = covariance + mean_[:, :, None] * mean_[:, None, :]
    centre = np.eye(8) - 1 / 8
    assert exact.distance2[-1] == pytest.approx(second.mean(axis=(1, 2)).sum())
    consensus_error = np.trace(centre @ second @ centre, axis1=1, axis2=2).sum() / 8
    assert exact.perturbation[-1] == pytest.approx(consensus_error)


def test_stationary_consensus_error_of_adapt_then_combine() -> None:
    """D_inf = (gam^2 sigma2 / n) sum over modes of l^2 / (1 - l^2 (1 - gam a)^2), all a equal."""
    trial = Trial("dpsgd-nonconvex-atc", "iso", 8, 2000, 0.1, topology="ring")
    modes = np.sort(np.linalg.eigvalsh(mixing_matrix("ring", 8)))[:-1]
    expected = 0.1**2 / 8 * np.sum(modes**2 / (1 - modes**2 * 0.9**2))
    assert moments(trial).perturbation[-1] == pytest.approx(expected, rel=1e-12)


def test_stationary_consensus_error_of_combine_then_adapt() -> None:
    """D_inf = (gam^2 sigma2 / n) sum over modes of 1 / (1 - (l - gam a)^2), all a equal."""
    cta = Trial("dpsgd-nonconvex-cta", "iso", 8, 2000, 0.1, topology="ring", gossip="cta")
    modes = np.sort(np.linalg.eigvalsh(mixing_matrix("ring", 8)))[:-1]
    expected = 0.1**2 / 8 * np.sum(1 / (1 - (modes - 0.1) ** 2))
    assert moments(cta).perturbation[-1] == pytest.approx(expected, rel=1e-12)


def test_combine_then_adapt_moments_match_simulation() -> None:
    trial = replace(HET, theorem="dpsgd-nonconvex-cta", gossip="cta", seeds=200)
    exact, run = moments(trial), simulate(trial)
    for t in (1, 30, 59):
        consensus_error = (
            ((run.query_points[:, t] - run.virtual_iterates[:, t, None]) ** 2)
            .sum(axis=-1)
            .mean(axis=-1)
        )
        estimate = mean(consensus_error, coverage=0.9999)
        assert estimate.low * (1 - 1e-12) <= exact.perturbation[t] <= estimate.high * (1 + 1e-12)


@pytest.mark.slow
@pytest.mark.parametrize("n", [1, 4])
def test_least_squares_moments_match_simulation(n: int) -> None:
    options = {"samples": 20, "spectrum": (0.5, 1.0)}
    trial = Trial("bsp-sc-sampling", "least_squares", n, 40, 0.1, options, seeds=2000)
    exact, run, oracle = moments(trial), simulate(trial), trial.oracle()
    for t in (0, 1, 20, 40):
        seen = {
            "distance2": ((run.virtual_iterates[:, t] - oracle.optimum) ** 2).sum(axis=-1),
            "gap": oracle.value(run.virtual_iterates[:, t]) - oracle.f_star,
            "gradient2": (oracle.gradient(run.virtual_iterates[:, t]) ** 2).sum(axis=-1),
        }
        for name, samples in seen.items():
            estimate = mean(samples, coverage=0.9999)
            value = getattr(exact, name)[t]
            assert estimate.low - 1e-9 <= value <= estimate.high + 1e-9, (name, t)


def test_perturbation_lemmas_hold_and_are_not_vacuous() -> None:
    """Heterogeneity lies along the slowest mode; the lemmas are tighter for small step sizes."""
    for gam, least in ((0.002, 0.8), (0.05, 0.3)):
        trial = replace(HET, T=4000, lr=gam, options={"sigma2": 0.0})
        bound = THEOREMS[trial.theorem].perturbation_at(**trial.values())
        assert least < moments(trial).perturbation.max() / bound <= 1 + 1e-9
    for gam, least in ((0.002, 0.8), (0.05, 0.25)):
        cta = replace(HET, theorem="dpsgd-nonconvex-cta", gossip="cta", T=4000, lr=gam)
        cta = replace(cta, options={"sigma2": 0.0})
        bound = THEOREMS[cta.theorem].perturbation_at(**cta.values())
        assert least < moments(cta).perturbation.max() / bound <= 1 + 1e-9
    local = Trial("local-sgd-nonconvex", "spec", 8, 400, 0.02, {"zeta2": 1.0}, H=4)
    bound = THEOREMS[local.theorem].perturbation_at(**local.values())
    assert 0.5 < moments(local).perturbation[:-1].mean() / bound <= 1 + 1e-9
    flat = Trial("local-sgd-convex-iid", "spec", 8, 400, 0.02, {"spectrum": (1e-4, 1e-3)}, H=4)
    bound = THEOREMS[flat.theorem].perturbation_at(**flat.values())
    assert 0.99 < moments(flat).perturbation[:-1].mean() / bound <= 1 + 1e-9


def test_nonlinear_recursions_are_rejected() -> None:
    for change in ({"problem": "nc"}, {"compressor": "sign"}, {"topology": "lopsided"}):
        assert not has_exact_moments(replace(HET, **change))
        with pytest.raises(ValueError, match="no exact moments"):
            moments(replace(HET, **change))
