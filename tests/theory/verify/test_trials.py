"""The catalogue's trials and negative controls; `make verify-theory ARGS=--quick` runs them all."""

from dataclasses import replace

import pytest

from theory.catalogue import THEOREMS
from theory.proof.axioms import AXIOMS
from theory.testbed.trial import Trial
from theory.verify.error_rate import false_alarm_level, with_required_seeds
from theory.verify.report import run_trial
from theory.verify.suite import TRIALS


def label(trial: Trial) -> str:
    return f"{trial.theorem} {trial.problem} {trial.control.description if trial.control else ''}"


@pytest.mark.slow
@pytest.mark.parametrize("trial", [t for t in TRIALS if t.control is None], ids=label)
def test_bounds_hold_for_one_worker(trial: Trial) -> None:
    alone = replace(trial, n=1, topology="complete")
    result = run_trial(alone, false_alarm_level())
    assert result.ok, result.checks


def test_every_theorem_has_a_trial_and_a_negative_control() -> None:
    assert {t.theorem for t in TRIALS if t.control is None} == set(THEOREMS)
    assert {t.theorem for t in TRIALS if t.control is not None} == set(THEOREMS)


def test_negative_controls_cover_each_kind_of_check() -> None:
    broken = {t.control.failing_check for t in TRIALS if t.control is not None}
    assert broken - AXIOMS.keys() == {
        "conditions",
        "identity",
        "derived",
        "bound",
        "noise",
        "unbiased",
    }
    assert broken >= {"independent", "martingale_orthogonal", "contraction", "second_moment"}


def test_trials_are_small_enough_for_real_processes() -> None:
    for trial in TRIALS:
        assert trial.n <= 8
        for one in (trial, trial.with_fault()):
            assert (one.T - one.warmup) % one.H == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    "trial", [t for t in TRIALS if t.control and t.control.overrides], ids=label
)
def test_control_without_its_fault_is_reported(trial: Trial) -> None:
    """A negative control whose fault is removed must not count as detected."""
    assert trial.control is not None
    trial = with_required_seeds(trial)
    repaired = replace(trial, control=replace(trial.control, overrides={}))
    assert not run_trial(repaired, false_alarm_level()).ok
