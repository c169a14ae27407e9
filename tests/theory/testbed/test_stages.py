"""Checks on runs: each detects its own kind of fault."""

from dataclasses import replace

import numpy as np
import pytest

from tests.theory.trial_checks import broken, checks
from theory.catalogue import THEOREMS
from theory.testbed import algorithms
from theory.testbed.recursions.compressed import compress
from theory.testbed.recursions.simulate import RECURSIONS, gradient_draws, simulate
from theory.testbed.trial import Trial
from theory.verify.stages import evaluate
from theory.verify.suite import TRIALS

LOCAL = Trial("local-sgd-nonconvex", "nc", 8, 120, 0.05, {"zeta2": 0.5}, H=4)
SAMPLED = next(trial for trial in TRIALS if trial.theorem == "bsp-sc-sampling")


def test_all_checks_hold_on_a_correct_run() -> None:
    found = checks(LOCAL)
    assert all(check.ok for check in found.values())
    assert found.keys() > {"conditions", "identity", "descent", "independent", "derived", "bound"}
    assert found["bounded_variance"].low < 0 < found["bounded_variance"].high, "sigma2 is exact"


def test_wrong_virtual_sequence_fails_only_the_identity_check() -> None:
    run = simulate(LOCAL)
    v = run.virtual_iterates.copy()
    v[-1, 50] += 1e-9
    found = checks(LOCAL, replace(run, virtual_iterates=v))
    assert [name for name, check in found.items() if not check.ok] == ["identity"]
    assert "side condition" in found["identity"].detail


def test_understated_variance_fails_its_axiom() -> None:
    found = checks(LOCAL, sigma2=0.8)["bounded_variance"]
    assert not found.ok
    assert found.value == pytest.approx(0.2, rel=0.1)


def test_understated_smoothness_fails_its_axiom() -> None:
    trial = Trial("ef-sgd-nonconvex", "iso", 4, 100, 0.02, compressor="sign")
    assert not broken(trial)
    assert broken(trial, L=0.5) >= {"smooth"}


def test_never_averaging_passes_the_bound_but_not_the_lemma() -> None:
    """Why the end-to-end inequality is not enough."""
    assert broken(LOCAL, simulate(replace(LOCAL, H=LOCAL.T))) == {"identity", "derived"}


def test_a_violated_condition_stops_the_check() -> None:
    assert set(checks(LOCAL, gam=1.5)) == broken(LOCAL, gam=1.5) == {"conditions"}
    with pytest.raises(ValueError, match="gam"):
        THEOREMS[LOCAL.theorem].at(**LOCAL.values() | {"gam": 1.5})


@pytest.mark.parametrize("bad", [np.nan, np.inf])
@pytest.mark.parametrize("seeds", [1, 12])
def test_a_diverged_run_does_not_pass(bad: float, seeds: int) -> None:
    trial = replace(LOCAL, seeds=seeds, options={"sigma2": float(seeds > 1)})
    run = simulate(trial)
    for recorded in (run.gradients, run.virtual_iterates, run.query_points):
        recorded[-1, 60:] = bad
    assert {"identity", "descent", "derived", "bound"} <= broken(trial, run)


def test_a_run_without_randomness_must_meet_its_lines_at_every_step() -> None:
    trial = Trial(
        "gossip-consensus", "iso", 8, 60, topology="ring", initialization="apart", seeds=1
    )
    run = simulate(trial)
    assert not broken(trial, run)

    run.query_points[:, 20] = run.query_points[:, 19]
    assert "mixing" in broken(trial, run)


def test_complete_graph_reaches_consensus_in_one_step() -> None:
    trial = Trial("gossip-consensus", "iso", n=8, T=10, initialization="apart")
    assert not broken(trial)
    assert broken(trial, simulate(replace(trial, topology="ring"))) >= {"mixing"}


def test_the_runs_must_fit_the_trial() -> None:
    with pytest.raises(ValueError, match="shape"):
        checks(replace(LOCAL, n=4), simulate(LOCAL))
    with pytest.raises(ValueError, match="short"):
        checks(replace(LOCAL, T=8))


def test_replica_drift_is_detected_under_bsp() -> None:
    trial = Trial("bsp-nonconvex", "nc", n=4, T=50, lr=0.1)
    run = simulate(trial)
    assert not broken(trial, run)
    run.query_points[:, 10, 0] += 1e-3
    run.query_points[:, 10, 1] -= 1e-3
    assert "identity" in broken(trial, run)


@pytest.mark.parametrize(
    ("options", "lr"),
    [
        ({"radius": 1e6}, 0.2),
        ({"sigma2": 1e8}, 0.2),
        ({"L": 1e6}, 2e-7),
        ({"radius": 1e-9, "sigma2": 1e-18}, 0.2),
    ],
)
def test_the_identity_check_has_the_scale_of_the_run(options: dict, lr: float) -> None:
    trial = Trial("bsp-sc-const", "iso", n=8, T=100, lr=lr, options=options)
    assert not broken(trial)
    assert "identity" in broken(trial, simulate(replace(trial, lr=lr * (1 + 1e-3))))


def test_a_trial_may_keep_every_entry() -> None:
    assert not broken(Trial("ef-sgd-nonconvex", "iso", 4, 100, 0.02, compressor="topk", k=10))


def test_a_line_without_a_value_fails() -> None:
    run = simulate(SAMPLED)
    assert not broken(SAMPLED, run)
    _, check = evaluate(SAMPLED, only=["noise_at_minimum"], trajectory=replace(run, draws=None))
    assert not check.ok
    assert "no value" in check.detail


def test_an_option_that_the_algorithm_lacks_is_refused() -> None:
    with pytest.raises(ValueError, match="staleness.*Server"):
        simulate(replace(LOCAL, staleness=1))
    with pytest.raises(ValueError, match="staleness"):
        simulate(replace(LOCAL, H=1, algorithm=algorithms.Server()))


def test_every_algorithm_has_a_recursion() -> None:
    records = {x for x in vars(algorithms).values() if isinstance(x, type)}
    assert set(RECURSIONS) == records - {algorithms.Algorithm}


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
    assert not np.array_equal(*replace(few, initialization="apart").initial_models(oracle))


def test_period_must_divide_the_number_of_steps() -> None:
    with pytest.raises(ValueError, match="does not divide"):
        simulate(replace(LOCAL, H=7))
