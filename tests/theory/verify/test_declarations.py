"""An axiom applies only in the settings that it declares, and a false declaration is found."""

import inspect
from dataclasses import dataclass, replace

import pytest

from theory.catalogue import THEOREMS
from theory.proof.axioms import AXIOMS, SIDE_CONDITIONS
from theory.proof.axioms.base import Axiom
from theory.proof.evaluator import Evaluator
from theory.proof.forms import Scalar, Vector
from theory.proof.kinds import SettingKind, kind_of
from theory.proof.setting import SGD, TOP_K
from theory.statement import Assumption
from theory.testbed import algorithms
from theory.testbed.trial import Trial
from theory.verify.check import check, run_derivation
from theory.verify.declarations import declaration_failures
from theory.verify.soundness import soundness_failures
from theory.verify.witness import generic_runs

pytestmark = pytest.mark.slow


def failures_in(name, **fields):
    """Check a theorem's proof as that of a user's theorem about another recursion."""
    theorem = THEOREMS[name]
    setting = theorem.setting.extended(**fields)
    own = replace(theorem, statement="Mine.", setting=setting, tuned=None, reductions=())
    return " ".join(check(own, mutants=False, search=None, lines=None).failures)


def test_every_shipped_axiom_declares_its_settings():
    for axiom in AXIOMS.values():
        assert "settings=" in inspect.getsource(axiom.terms), axiom.name


def test_one_worker_stands_for_the_mean_only_on_identical_objectives():
    theorem = THEOREMS["async-weighted"]
    proof, bound = run_derivation(theorem, theorem.cases[0])
    proof.axiom("second_moment", Vector.mean("g"))
    identical = replace(theorem, assumes=theorem.assumes | {Assumption.IDENTICAL_OBJECTIVES})

    (failure,) = soundness_failures(theorem, proof, bound)
    assert "second_moment is not declared" in failure
    assert soundness_failures(identical, proof, bound) == []


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"noise": "shared"}, "independent is not declared"),
        ({"noise": "frozen"}, "martingale_orthogonal is not declared"),
        ({"initialization": "apart"}, "martingale_orthogonal is not declared"),
        ({"gossip": "new"}, "unknown gossip 'new'"),
        (
            {"algorithm": algorithms.Server(), "staleness": 2, "noise": "frozen"},
            "no axiom is declared",
        ),
        ({"algorithm": algorithms.Server(), "staleness": 2}, "IDENTICAL_OBJECTIVES"),
    ],
)
def test_a_proof_is_refused_where_its_axioms_do_not_hold(fields, reason):
    assert reason in failures_in("bsp-nonconvex", **fields)


def test_a_correct_proof_passes_in_a_setting_that_no_theorem_has():
    assert failures_in("bsp-nonconvex", noise="skewed") == ""
    assert failures_in("dpsgd-nonconvex-atc", topology="exponential") == ""
    assert failures_in("asgd-nonconvex", speeds="slow") == ""


def test_a_recursion_with_a_new_option_has_no_kind():
    @dataclass(frozen=True)
    class PartialTrial(Trial):
        participation: float = 1.0

    trial = PartialTrial("", "iso", n=4, T=8)
    assert kind_of(trial, identical=False) is SettingKind.SYNCHRONOUS
    assert kind_of(replace(trial, participation=0.5), identical=False) is None


@pytest.mark.parametrize(
    ("name", "kind", "reason"),
    [
        ("three_point", SettingKind.WEIGHTED, "violated"),
        ("second_moment", SettingKind.WEIGHTED, "violated"),
        ("smooth_on_average", SettingKind.WEIGHTED, "violated"),
        ("smooth_gap_on_average", SettingKind.WEIGHTED, "violated"),
        ("heterogeneity_at_minimum", SettingKind.WEIGHTED, "violated"),
        ("independent", SettingKind.SHARED_NOISE, "violated"),
        ("martingale_orthogonal", SettingKind.FROZEN_NOISE, "violated"),
        ("martingale_orthogonal", SettingKind.AVERAGING, "violated"),
        ("weight_moment", SettingKind.SERVER, "no instance"),
    ],
)
def test_a_false_declaration_is_found(name, kind, reason):
    assert kind not in AXIOMS[name].settings
    (failure,) = declaration_failures([replace(AXIOMS[name], settings={kind})])
    assert reason in failure


def test_a_true_declaration_passes():
    assert declaration_failures([AXIOMS["three_point"], AXIOMS["active_mean"]]) == []


@pytest.mark.parametrize(
    ("name", "kind"),
    [
        ("push_sum_contraction", SettingKind.SYNCHRONOUS),
        ("min_weight", SettingKind.SYNCHRONOUS),
        ("max_weight", SettingKind.SYNCHRONOUS),
        ("nonexpansive_mixing", SettingKind.PAIRWISE),
    ],
)
def test_a_fact_about_a_matrix_also_serves_proofs_that_the_catalogue_lacks(name, kind):
    assert kind in AXIOMS[name].settings
    assert declaration_failures([replace(AXIOMS[name], settings={kind})]) == []


def test_only_the_errors_of_an_unbiased_compressor_are_orthogonal():
    found = failures_in("asgd-quant", **TOP_K)
    assert "(orthogonal_sum)" in found
    assert "(compression_orthogonal)" in found
    assert "(independent_compression)" in failures_in("qsgd-nonconvex", **TOP_K)


@pytest.mark.parametrize("identical", [False, True])
def test_expected_smoothness_at_different_models_needs_identical_objectives(identical):
    setting = SGD.extended("H")
    run = generic_runs(setting, identical)[0]
    change = run.g_sampled - run.sample_grads(run.x_star)
    holds = SIDE_CONDITIONS["expected_smoothness"].holds

    assert holds(Evaluator(setting, None, run), Scalar("mean_i f(x_i) - f*"), change) == identical


@pytest.mark.slow
def test_an_axiom_without_settings_is_tested_on_averaging_only_if_it_is_used_there(monkeypatch):
    # Without instances, every pair that is tested fails.
    monkeypatch.setattr("theory.verify.declarations._instances", lambda axioms, kind: ())
    for name, is_used in ("bounded_variance", False), ("max_weight", True):
        failures = declaration_failures([replace(AXIOMS[name], settings=Axiom.settings)])
        assert any(SettingKind.AVERAGING.value in failure for failure in failures) == is_used
