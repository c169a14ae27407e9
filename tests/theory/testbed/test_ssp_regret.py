"""SSP regret: admissible views of the model, the bound, and excessive staleness."""

from dataclasses import replace

import numpy as np
import pytest
import sympy as sp

from tests.theory.trial_checks import all_runs, checks
from theory.catalogue import THEOREMS
from theory.catalogue.others.ssp_regret import M, N
from theory.symbols import symbol
from theory.testbed import algorithms
from theory.testbed.recursions.events import SPEED_MODELS
from theory.testbed.recursions.simulate import simulate
from theory.testbed.recursions.views import (
    Views,
    max_mismatches,
    server_views,
    stalest_views,
    views_of,
)
from theory.testbed.trial import NegativeControl, Trial
from theory.verify.samplers.delays import max_view_mismatches
from theory.verify.stages import evaluate

NAME, PUBLISHED = "ssp-regret", "ssp-regret-published"
STEEP = {"d": 1, "L": 20.0, "c": 0.05, "radius": 0.75}
SSP = Trial(NAME, "huber", n=4, T=400, options=STEEP, staleness=1, seeds=4)
SSP = replace(SSP, algorithm=algorithms.StaleViews(first_step=0.2))


def allowed(s: int, n: int) -> int:
    return (2 * s + 1) * (n - 1)


@pytest.mark.parametrize("n", [1, 2, 3, 4])
@pytest.mark.parametrize("s", [0, 1, 2, 3])
def test_bound_on_misplaced_updates_is_tight(n: int, s: int) -> None:
    """The worst-case views attain the count, and random views never exceed it."""
    assert max_view_mismatches(n, 12, s) == allowed(s, n)
    rng = np.random.default_rng(0)
    assert all(max_view_mismatches(n, 12, s, rng) <= allowed(s, n) for _ in range(20))


def all_views(n: int, clocks: int, s: int) -> list[Views]:
    found = [
        server_views(n, clocks, s, speeds, seed) for speeds in SPEED_MODELS for seed in range(3)
    ]
    return [*found, stalest_views(n, clocks, s)]


def brute(views: Views) -> int:
    """Compute `max_mismatches` by checking every update in every view."""
    steps, n = views.visible.shape
    clock, worker = np.divmod(np.arange(steps), n)
    inside = clock < views.visible[:, worker]
    before = np.arange(steps)[:, None] > np.arange(steps)
    return int((inside != before).sum(axis=0).max())


@pytest.mark.parametrize(("n", "s"), [(2, 0), (2, 3), (4, 0), (4, 1), (8, 3)])
def test_views_satisfy_the_ssp_guarantee(n: int, s: int) -> None:
    """Own updates, all of clocks < c - s, none of clocks > c + s."""
    clocks = 40
    clock, worker = np.divmod(np.arange(n * clocks), n)
    for views in all_views(n, clocks, s):
        assert np.all(views.visible >= clock[:, None] - s)
        assert np.all(views.visible <= np.minimum(clock[:, None] + s + 1, clocks))
        assert np.all(views.visible[np.arange(n * clocks), worker] == clock)
        assert max_mismatches(views.visible) == brute(views) <= allowed(s, n)


def test_unbounded_staleness_exceeds_the_misplacement_bound() -> None:
    """Negative control."""
    for views in (server_views(4, 100, np.inf, "slow", 0), stalest_views(4, 100, 900)):
        assert max_mismatches(views.visible) == brute(views) > 10 * allowed(1, 4)


@pytest.mark.parametrize("speeds", [*SPEED_MODELS, "oldest"])
def test_updates_are_computed_before_they_are_visible(speeds: str) -> None:
    for views in views_of(replace(SSP, speeds=speeds)):
        when = np.empty(SSP.T, dtype=int)
        when[views.order] = np.arange(SSP.T)
        assert sorted(views.order) == list(range(SSP.T))
        for t in range(0, SSP.T, 17):
            last = [(k - 1) * SSP.n + q for q, k in enumerate(views.visible[t]) if k]
            assert all(when[u] < when[t] for u in last)


def test_one_worker_is_sgd_with_decreasing_step_sizes() -> None:
    trial = replace(SSP, n=1)
    run = simulate(trial)
    np.testing.assert_allclose(run.query_points[:, :, 0], run.virtual_iterates[:, :-1], atol=1e-12)
    steps = trial.step_sizes()
    np.testing.assert_allclose(steps, 0.2 / np.sqrt(np.arange(400) + 1), rtol=1e-12)


def test_steps_must_be_divisible_by_workers() -> None:
    with pytest.raises(ValueError, match="T divisible by n, got 4 workers and 401 steps"):
        simulate(replace(SSP, T=401))


# --- the bound ------------------------------------------------------------------------------------


def test_published_bound_is_larger_for_all_parameters() -> None:
    """4 N against N + M + 1/2; even 3 N would do."""
    s, pw = symbol("s"), symbol("Pw")
    more = sp.Symbol("more", nonnegative=True)
    slack = sp.expand((6 * N - (2 * N + 1 + 2 * M)).subs(pw, 1 + more))
    assert all(c > 0 for c in sp.Poly(slack, s, more).coeffs())


def test_exponents_of_the_bound() -> None:
    """T times the bound is the regret: it grows like sqrt((s + 1) Pw T)."""
    values = SSP.values() | {"T": 1000, "s": 1e6, "Pw": 1e6}
    bound = THEOREMS[NAME].at
    for name, exponent in (("T", -0.5), ("s", 0.5), ("Pw", 0.5)):
        longer = values | {name: 4 * values[name]}
        assert np.log(bound(**longer) / bound(**values)) / np.log(4) == pytest.approx(
            exponent, abs=1e-4
        )


@pytest.mark.slow
def test_regret_decreases_at_the_rate_of_the_bound() -> None:
    """Noise dominates, views are maximally stale, and the minimum is sharp relative to a step."""
    found, sharp = [], {"d": 1, "L": 1000.0, "c": 0.001, "radius": 0.3}
    for steps in (200, 800, 3200):
        trial = replace(SSP, T=steps, speeds="oldest", seeds=24, options=sharp)
        runs = all_runs(trial)
        found.append(float(runs.gap(runs.query).mean()))
    slopes = np.diff(np.log(found)) / np.log(4)
    assert np.all(np.abs(slopes + 0.5) < 0.15), slopes


def test_bound_is_not_vacuous() -> None:
    """A short run that starts near the largest assumed distance."""
    first, s, n = 0.2, 1, 4
    reach = first * np.sqrt(4 * (s + 1) * n)
    options = {**STEEP, "radius": 0.95 * np.sqrt(2) * reach}
    trial = replace(SSP, T=40, options=options, speeds="oldest", seeds=12)
    found = checks(trial)
    assert all(check.ok for check in found.values())
    assert trial.values()["R2"] > 0.85 * 2 * trial.values()["Fd"] ** 2
    assert 0.2 < found["bound"].value < 1


@pytest.mark.slow
@pytest.mark.parametrize(("name", "factor"), [(NAME, 2), (PUBLISHED, 1)])
def test_staleness_of_900_violates_the_bound(name: str, factor: float) -> None:
    """Negative control: workers see no updates of others for 900 clocks."""
    trial = replace(SSP, theorem=name, T=4800, staleness=0, speeds="oldest", seeds=6)
    (_, correct) = evaluate(trial, only=["bound"])
    assert correct.ok

    stale = replace(trial, control=NegativeControl("", "", {"staleness": 900}))
    _, views, bound = evaluate(stale, only=["misplaced_views", "bound"])
    assert bound.low > factor
    assert not views.ok
