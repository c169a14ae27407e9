"""Checks on runs: each detects its own kind of fault."""

from collections.abc import Mapping
from dataclasses import replace

import numpy as np
import pytest

from theory.catalogue import THEOREMS
from theory.testbed.measured import CheckResult, Trajectory
from theory.testbed.recursions.compressed import compress
from theory.testbed.recursions.simulate import distinct_starts, gradient_draws, simulate
from theory.testbed.trial import Trial
from theory.verify.stages import evaluate
from theory.verify.suite import STEP_INEQUALITIES

LOCAL = Trial("local-sgd-nonconvex", "nc", 8, 120, 0.05, {"zeta2": 0.5}, H=4)


def checks(trial: Trial, run: Trajectory, **values: float) -> Mapping[str, CheckResult]:
    claim = trial.values() | values
    return {s.name: s for s in evaluate(trial.theorem, run, trial.oracle(), claim)}


def broken(found: Mapping[str, CheckResult]) -> set[str]:
    return {name for name, check in found.items() if not check.ok}


def test_every_theorem_has_an_entry() -> None:
    assert set(STEP_INEQUALITIES) == set(THEOREMS)


def test_all_checks_hold_on_a_correct_run() -> None:
    found = checks(LOCAL, simulate(LOCAL))
    assert not broken(found)
    assert set(found) == {
        *("conditions", "identity", "noise", "unbiased", "descent"),
        *("smoothness", "perturbation", "bound"),
    }
    assert 0.9 < found["noise"].ratio < 1.1, "sigma2 is exact"
    assert 0.2 < found["perturbation"].ratio < 1, "the lemma is not vacuous"


def test_wrong_virtual_sequence_fails_only_the_identity_check() -> None:
    run = simulate(LOCAL)
    v = run.virtual_iterates.copy()
    v[3, 50] += 1e-9
    assert broken(checks(LOCAL, replace(run, virtual_iterates=v))) == {"identity"}


def test_understated_variance_fails_the_noise_check() -> None:
    found = checks(LOCAL, simulate(LOCAL), sigma2=0.8)
    assert "noise" in broken(found)
    assert found["noise"].ratio == pytest.approx(1 / 0.8, rel=0.1)


def test_understated_smoothness_fails_the_smoothness_check() -> None:
    trial = Trial("ef-sgd-nonconvex", "iso", 4, 100, 0.02, compressor="sign")
    run = simulate(trial)
    assert not broken(checks(trial, run))
    assert broken(checks(trial, run, L=0.5)) >= {"smoothness"}


def test_never_averaging_passes_the_bound_but_not_the_lemma() -> None:
    """Why the end-to-end inequality is not enough."""
    found = checks(LOCAL, simulate(replace(LOCAL, H=LOCAL.T)))
    assert broken(found) == {"perturbation"}
    assert found["perturbation"].low > 10
    assert found["bound"].ok


def test_a_violated_condition_stops_the_check() -> None:
    found = checks(LOCAL, simulate(LOCAL), gam=1.5)
    assert set(found) == broken(found) == {"conditions"}
    with pytest.raises(ValueError, match="gam"):
        THEOREMS[LOCAL.theorem].at(**LOCAL.values() | {"gam": 1.5})


@pytest.mark.parametrize("bad", [np.nan, np.inf])
def test_a_diverged_run_does_not_pass(bad: float) -> None:
    run = simulate(LOCAL)
    run.gradients[0, 60:] = bad
    run.virtual_iterates[0, 61:] = bad
    run.query_points[0, 61:] = bad
    with np.errstate(invalid="ignore"):
        found = checks(LOCAL, run)
    assert {"identity", "noise", "descent", "bound"} <= broken(found)


def test_single_precision_needs_its_own_tolerance() -> None:
    trial = Trial("gossip-consensus", "iso", 8, 60, topology="ring", initialization="apart")
    run = simulate(trial)
    rounded = Trajectory(
        *(
            array.astype(np.float32).astype(float)
            for array in (run.query_points, run.gradients, run.virtual_iterates)
        )
    )
    strict = evaluate(trial.theorem, rounded, trial.oracle(), trial.values())
    assert not all(check.ok for check in strict)
    loose = evaluate(trial.theorem, rounded, trial.oracle(), trial.values(), tolerance=1e-5)
    assert all(check.ok for check in loose), loose


def test_complete_graph_reaches_consensus_in_one_step() -> None:
    trial = Trial("gossip-consensus", "iso", n=8, T=10, initialization="apart")
    assert not broken(checks(trial, simulate(trial)))
    assert broken(checks(trial, simulate(replace(trial, topology="ring")))) >= {"perturbation"}


def test_shapes_are_checked() -> None:
    run = simulate(LOCAL)
    with pytest.raises(ValueError, match="disagree"):
        checks(LOCAL, replace(run, virtual_iterates=run.virtual_iterates[:, :-1]))
    with pytest.raises(ValueError, match="claimed"):
        checks(LOCAL, run, n=4)


def test_replica_drift_is_detected_under_bsp() -> None:
    trial = Trial("bsp-nonconvex", "iso", n=4, T=50, lr=0.1)
    run = simulate(trial)
    assert not broken(checks(trial, run))
    y = run.query_points.copy()
    y[:, 10, 0] += 1e-3
    y[:, 10, 1] -= 1e-3
    found = checks(trial, replace(run, query_points=y))
    assert found["perturbation"].ratio == np.inf


@pytest.mark.parametrize(("name", "k"), [("topk", 3), ("sign", 0)])
def test_compressors_contract(name: str, k: int) -> None:
    p = np.random.default_rng(0).normal(size=(500, 10))
    p[0] = 1.0  # the worst case of both
    left = ((compress(name, k, p) - p) ** 2).sum(axis=1) / (p**2).sum(axis=1)
    quality = {"topk": k / 10, "sign": 1 / 10}[name]
    assert np.all(left <= 1 - quality + 1e-12)
    with pytest.raises(ValueError, match="unknown compressor"):
        compress("zip", k, p)


def test_noise_and_initial_models_depend_only_on_the_seed() -> None:
    few, many = replace(LOCAL, seeds=2), replace(LOCAL, seeds=5)
    oracle = LOCAL.oracle()
    np.testing.assert_array_equal(gradient_draws(few, oracle), gradient_draws(many, oracle)[:2])
    shared = gradient_draws(replace(few, noise="shared"), oracle)
    assert np.all(shared == shared[:, :, :1])
    assert not np.array_equal(distinct_starts(0, 4, 3), distinct_starts(1, 4, 3))


def test_period_must_divide_the_number_of_steps() -> None:
    with pytest.raises(ValueError, match="does not divide"):
        simulate(replace(LOCAL, H=7))
