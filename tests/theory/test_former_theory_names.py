"""Programs and stored reports that use the theory's former names."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace

import pytest

from theory import choices
from theory.axioms import AXIOMS
from theory.catalogue import THEOREMS
from theory.empirical.trial import NegativeControl, Trial
from theory.proof.check import check
from theory.proof.derivation import Proof
from theory.proof.setting import SGD
from theory.report import as_json, json_types, verify
from theory.statement import Assumption

STORED_TRIAL_KEYS = {"falling", "after", "late", "order", "memory", "refers", "shown", "pace"}


def test_holds_still_returns_the_violated_conditions() -> None:
    values = {"L": 1, "Delta": 1, "sigma2": 1, "n": 8, "T": 100}
    assert THEOREMS["bsp-nonconvex"].holds(gam=0.1, **values) == []
    assert THEOREMS["bsp-nonconvex"].holds(gam=3, **values) == ["L*gam < 2"]


def test_a_trial_and_its_control_take_former_fields() -> None:
    control = NegativeControl(what="a longer delay", fails="bound", run={"late": 20})
    trial = Trial("delay-stability", "iso", 2, 4, 0.1, late=1, control=control)
    assert (trial.delay, trial.real().delay, replace(trial, late=3).late) == (1, 20, 3)
    assert trial.steps().tolist() == [0.1] * 4


def test_an_enum_finds_a_member_by_its_former_name() -> None:
    assert Assumption.FAITHFUL is Assumption["FAITHFUL"] is Assumption.UNBIASED_COMPRESSION
    assert "FAITHFUL" not in [member.name for member in Assumption]
    with pytest.raises(KeyError):
        Assumption["UNFAITHFUL"]


@pytest.mark.parametrize(("name", "proved"), [("own_losses", True), ("own_loss", False)])
def test_a_proof_may_name_an_axiom_as_before(name: str, proved: bool, monkeypatch) -> None:
    axiom = Proof.axiom

    def by_former_name(proof: Proof, current: str, *arguments: object):
        return axiom(proof, name if current == "independent_compression" else current, *arguments)

    monkeypatch.setattr(Proof, "axiom", by_former_name)
    assert (name in AXIOMS) == proved
    assert check(THEOREMS["qsgd-nonconvex"], mutants=False).ok == proved


@pytest.mark.slow
def test_a_report_keeps_its_stored_keys() -> None:
    report = as_json(verify("delay-stability", quick=True))
    trial = report["controls"][0]["trial"]
    assert "unfounded" in report
    assert "noticed" in report["symbolic"]
    assert STORED_TRIAL_KEYS <= trial.keys()
    assert trial["control"] == {
        "what": "a delay of 20 steps instead of 1",
        "fails": "bound",
        "run": {"late": 20},
    }


@pytest.mark.parametrize(("name", "detected"), [("steepness", True), ("descent", False)])
def test_a_control_may_name_a_check_by_its_former_name(name, detected):
    trial = SimpleNamespace(control=NegativeControl("more noise", name))
    checks = [SimpleNamespace(name="second_moment", ok=False)]
    assert Trial.as_expected(trial, checks) is detected


def test_a_trial_keeps_its_released_options() -> None:
    trial = Trial("push-sum", "iso", 4, 8, topology="one_way", order="share", start="apart")
    assert (trial.topology, trial.gossip) == (choices.PUSH_SUM_RING, choices.PUSH_SUM)
    assert trial.values()["skew"] > 1
    stored = json_types(replace(trial, rule="signs"))
    assert [stored[key] for key in ("rule", "masks", "noise")] == ["signs", "own", "own"]


def test_a_setting_is_the_same_recursion_under_a_former_field() -> None:
    stated = THEOREMS["sign-sgd"].setting
    assert SGD.extended(rule="signs").recursion == stated.recursion
    assert stated.extended(rule="clipped").recursion != stated.recursion
