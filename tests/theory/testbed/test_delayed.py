"""Delayed gradients: staleness bounds, the server recursion, moments and negative controls."""

from dataclasses import replace
from math import inf

import numpy as np
import pytest

from tests.theory.trial_checks import all_runs, broken, checks, perturbation, squares
from theory.catalogue import THEOREMS
from theory.symbols import symbol
from theory.testbed import algorithms
from theory.testbed.exact.delays import largest_delay, worst_case_durations
from theory.testbed.exact.moments import moments
from theory.testbed.exact.stability import STABILITY_LIMIT
from theory.testbed.recursions.delayed import arrival_schedules
from theory.testbed.recursions.events import (
    SPEED_MODELS,
    Delays,
    simulate_arrivals,
)
from theory.testbed.recursions.simulate import simulate
from theory.testbed.trial import Trial
from theory.verify.tightness import exact_ratios

SSP = Trial("ssp-nonconvex", "iso", n=4, T=300, lr=0.1, algorithm=algorithms.Server(), staleness=1)
ASP = Trial(
    "asgd-nonconvex",
    "iso",
    n=7,
    T=300,
    lr=0.05,
    algorithm=algorithms.Server(),
    staleness=inf,
    speeds="even",
)


# --- the counting lemma ---------------------------------------------------------------------------


@pytest.mark.parametrize("staleness", [0, 1, 2, 3])
@pytest.mark.parametrize("n", [1, 2, 3, 4])
def test_ssp_delay_bound_is_tight_over_all_schedules(n: int, staleness: int) -> None:
    if n == 4 and staleness > 1:
        pytest.skip("too many states")
    allowed = (2 * staleness + 1) * (n - 1)
    assert largest_delay(n, staleness) == allowed
    assert (
        simulate_arrivals(n, 200, staleness, worst_case_durations(staleness)).delays.max()
        == allowed
    )


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("speeds", SPEED_MODELS)
@pytest.mark.parametrize(("n", "staleness"), [(2, 0), (2, 3), (4, 0), (4, 1), (4, 3), (8, 3)])
def test_random_schedules_respect_the_delay_bound(n: int, staleness: int, speeds: str) -> None:
    for seed in range(5):
        found = Delays.of(
            simulate_arrivals(n, 1000, staleness, SPEED_MODELS[speeds](n, seed)).delays
        )
        assert found.max_delay <= (2 * staleness + 1) * (n - 1)
        assert found.concurrency <= n - 1
        assert found.mean <= found.concurrency


@pytest.mark.slow
@pytest.mark.parametrize("n", [4, 8])
def test_asp_straggler_exceeds_the_ssp_delay_bound(n: int) -> None:
    """Negative control; the mean delay still equals that of n equally fast workers."""
    found = Delays.of(simulate_arrivals(n, 4000, inf, SPEED_MODELS["slow"](n, 0)).delays)
    assert found.max_delay > 5 * (2 * 1 + 1) * (n - 1)
    assert found.concurrency == n - 1
    assert found.mean == pytest.approx(n - 1, rel=0.02)


def test_equal_workers_push_round_robin() -> None:
    """The delay is n - 1, not n."""
    plan = simulate_arrivals(5, 100, inf, SPEED_MODELS["even"](5, 0))
    np.testing.assert_array_equal(plan.worker, np.arange(100) % 5)
    assert set(plan.delays[4:]) == {4}


def test_fast_worker_blocks_at_the_staleness_bound() -> None:
    plan = simulate_arrivals(2, 50, 2, lambda worker, clock: 1.0 if worker == 0 else 10.0)
    pushed = np.stack([np.cumsum(plan.worker == worker) for worker in (0, 1)])
    assert (pushed[0] - pushed[1]).max() == 3


def test_delay_and_concurrency_counts_agree() -> None:
    delays = np.array([0, 1, 0, 3, 1])
    inside = [[t - d <= s < t for s in range(5)] for t, d in enumerate(delays)]
    found = Delays.of(delays)
    assert found == Delays(3, int(np.sum(inside, axis=0).max()), 1.0)
    assert np.sum(inside) == delays.sum()


# --- exact ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("delay", [0, 1, 3, 10, 20])
def test_the_largest_stable_step(delay: int) -> None:
    limit = float(STABILITY_LIMIT.subs({symbol("tau"): delay, symbol("L"): 1}))
    for fraction, converges in ((0.98, True), (1.02, False)):
        modes = np.zeros(delay + 2)  # z^(tau + 1) - z^tau + gam L
        modes[:2] = 1, -1
        modes[-1] += fraction * limit
        assert bool(np.abs(np.roots(modes)).max() < 1) is converges


@pytest.mark.slow
@pytest.mark.parametrize("delay", [0, 1, 3, 10])
def test_runs_converge_only_below_the_stability_threshold(delay: int) -> None:
    limit = float(STABILITY_LIMIT.subs({symbol("tau"): delay, symbol("L"): 1}))
    trial = replace(ASP, n=delay + 1, T=3000, options={"sigma2": 0.0, "d": 1})
    for fraction, converges in ((0.98, True), (1.02, False)):
        dist = moments(replace(trial, lr=fraction * limit)).distance2
        assert bool(dist[-1] < dist[0]) is converges


@pytest.mark.parametrize("trial", [SSP, replace(ASP, problem="spec")], ids=["ssp", "asp"])
def test_exact_moments_match_simulation(trial: Trial) -> None:
    """Uses the "even" pace, whose schedule does not depend on the seed."""
    trial = replace(trial, T=60, seeds=400, speeds="even", options={"radius": 2.0})
    exact, runs = moments(trial), all_runs(trial)
    distance2, delay_error2 = squares(runs.virtual - runs.x_star), perturbation(runs)
    np.testing.assert_allclose(distance2.mean(axis=0), exact.distance2[:-1], rtol=0.2)
    np.testing.assert_allclose(delay_error2.mean(axis=0)[5:], exact.perturbation[5:], rtol=0.3)
    assert delay_error2.mean() == pytest.approx(exact.perturbation.mean(), rel=0.03)


@pytest.mark.sampled
@pytest.mark.parametrize("delay", [1, 3, 7, 20])
@pytest.mark.parametrize("sigma2", [0.0, 0.1, 10.0])
def test_bound_and_lemma_hold_exactly(delay: int, sigma2: float) -> None:
    """At the largest step that the theorem allows, for every T."""
    gam = (np.sqrt(1 + 8 * delay**2) - 1) / (4 * delay**2)
    trial = replace(ASP, n=delay + 1, lr=gam, options={"sigma2": sigma2})
    ratios = exact_ratios(trial)
    assert ratios.max() <= 1
    assert ratios.max() > 0.3, "the bound is not vacuous"
    found, (plan,) = moments(trial), arrival_schedules(replace(trial, seeds=1))
    missed, slope = found.perturbation[:-1].mean(), found.gradient2[plan.read].mean()
    assert missed <= 2 * gam**2 * delay * (delay * slope + sigma2)


def test_model_is_the_virtual_iterate_plus_all_residuals() -> None:
    """Gradients are evaluated at past server models; only gradients update v."""
    trial = Trial(
        "asgd-feedback",
        "nc",
        n=3,
        T=60,
        lr=0.1,
        algorithm=algorithms.Server(),
        staleness=1,
        compressor="topk",
        k=2,
    )
    run = simulate(trial)
    assert run.residuals is not None
    assert run.delays is not None
    model = run.virtual_iterates + run.residuals[:, :, 0]
    read = (np.arange(trial.T) - run.delays)[:, :, None]
    np.testing.assert_allclose(
        run.query_points[:, :, 0], np.take_along_axis(model, read, axis=1), atol=1e-15
    )
    np.testing.assert_allclose(
        np.diff(run.virtual_iterates, axis=1), -trial.lr * run.gradients[:, :, 0], atol=1e-15
    )
    assert np.abs(run.residuals).max() > 0.1


# --- negative controls ----------------------------------------------------------------------------


def test_understated_delays_diverge_and_are_detected() -> None:
    """gam L = 0.5 is stable for a delay of 1 and diverges for a delay of 20."""
    claimed = replace(ASP, n=2, lr=0.5)
    assert not broken(claimed, simulate(claimed))
    real = replace(claimed, n=21)
    found = checks(claimed, simulate(real))
    assert not found["derived"].ok
    assert found["bound"].value > 1e14

    stable = checks(replace(claimed, lr=0.01), simulate(replace(real, lr=0.01)))
    assert stable["max_delay"].value == pytest.approx(19, abs=1e-3)


@pytest.mark.slow
def test_delayed_noise_violates_the_synchronous_bound() -> None:
    trial = replace(ASP, theorem="bsp-nonconvex", n=1, T=2000, options={"radius": 0.0})
    assert not broken(trial)
    found = checks(trial, simulate(replace(trial, n=21)))
    assert found["bound"].value > 2
    assert not found["identity"].ok


def test_a_torn_read_is_detected() -> None:
    """Half of the model is one step older than the other half."""
    run = simulate(SSP)
    assert not broken(SSP, run)
    assert run.delays is not None
    y = run.query_points.copy()
    y[:, 1:, 0, :5] = run.virtual_iterates[:, :-2, :5]
    assert "identity" in broken(SSP, replace(run, query_points=y))


def test_unrecorded_delays_fail() -> None:
    run = replace(simulate(SSP), delays=None)
    assert "identity" in broken(SSP, run)


def test_a_schedule_needs_a_server() -> None:
    with pytest.raises(ValueError, match="no server"):
        arrival_schedules(replace(SSP, staleness=None))


@pytest.mark.parametrize("name", ["asgd-nonconvex", "ssp-nonconvex"])
def test_single_worker_has_no_delay(name: str) -> None:
    """One worker alone is plain SGD, and the bound is that of BSP at n = 1, without 2 - gam L."""
    trial = replace(SSP, theorem=name, n=1)
    run = simulate(trial)
    assert run.delays is not None
    assert not run.delays.any()
    values = trial.values()
    assert THEOREMS[name].at(**values) >= THEOREMS["bsp-nonconvex"].at(**values)
