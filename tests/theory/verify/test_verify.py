"""The command line, and the failures that verification reports."""

import json
from dataclasses import replace
from pathlib import Path

import pytest

from theory.__main__ import main
from theory.catalogue import THEOREMS
from theory.communication.compressors import ERROR_BOUNDS
from theory.proof.axioms import AXIOMS
from theory.testbed import algorithms
from theory.testbed.trial import NegativeControl, Trial
from theory.verify import report as reporting
from theory.verify.identities import IDENTITIES
from theory.verify.report import TheoremReport, as_json, verify
from theory.verify.suite import TRIALS

NAME = "bsp-sc-const"


def quick(name: str = NAME) -> TheoremReport:
    return verify(name, quick=True)


@pytest.mark.slow
def test_verify_writes_a_json_report(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = tmp_path / "made" / "report.json"
    assert main(["verify", NAME, "--quick", "--json", str(file)]) == 0
    (found,) = json.loads(file.read_text("utf-8"))
    assert found["name"] == NAME
    assert found["ok"]
    assert found["slopes"] is None
    assert all(found["symbolic"]["basis"][x] for x in ("assumed", "sampled", "proved"))
    names = [check["name"] for check in found["runs"][0]["stages"]]
    assert names[:3] == ["conditions", "identity", "derived"]
    assert {"independent", "bounded_variance", "bound"} < set(names)
    assert {x["trial"]["control"]["fails"] for x in found["controls"]} == {
        "independent",
        "conditions",
    }
    printed = capsys.readouterr().out
    assert f"{NAME}: holds  [1/1" in printed
    assert "\x1b" not in printed, "no escape codes in a pipe"


@pytest.mark.slow
def test_list_and_show(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["list"]) == 0
    listed = capsys.readouterr().out
    assert all(name in listed for name in (*THEOREMS, *ERROR_BOUNDS))
    assert main(["show", "dpsgd-nonconvex-atc", "--steps"]) == 0
    output = capsys.readouterr().out
    for text in ("source", "assumes", "condition", "where", "tuned gam", "step 1 ", "limit"):
        assert f"\n{text}" in output, text
    assert "FAILS" not in output


@pytest.mark.parametrize("arguments", [["verify", "banana"], ["show", "banana"], []])
def test_invalid_arguments_are_rejected(arguments: list[str]) -> None:
    with pytest.raises(SystemExit) as refused:
        main(arguments)
    assert refused.value.code not in (0, None)


@pytest.fixture
def trials(monkeypatch: pytest.MonkeyPatch) -> list[Trial]:
    mine = [trial for trial in TRIALS if trial.theorem == NAME]
    monkeypatch.setattr(reporting, "TRIALS", mine)
    return mine


@pytest.mark.slow
def test_a_control_that_passes_is_a_failure(trials: list[Trial]) -> None:
    harmless = NegativeControl("nothing at all", "independent", {})
    trials.append(replace(trials[0], control=harmless))
    report = quick()
    assert not report.ok
    assert report.failures == ("fault not detected at independent: nothing at all",)
    assert main(["verify", NAME, "--quick"]) == 1


@pytest.mark.slow
def test_a_control_must_fail_at_its_own_check(trials: list[Trial]) -> None:
    elsewhere = NegativeControl("the noise is shared", "identity", {"noise": "shared"})
    trials.append(replace(trials[0], control=elsewhere))
    assert not quick().ok


@pytest.mark.slow
def test_a_control_that_names_no_check_of_the_proof_is_a_failure(trials: list[Trial]) -> None:
    trials.append(replace(trials[0], control=NegativeControl("", "mixing", {"noise": "shared"})))
    (failure,) = quick().failures
    assert all(word in failure for word in ("mixing", "independent", "caught_by"))


@pytest.mark.slow
def test_the_seed_selects_the_runs_of_the_trials() -> None:
    once, again, other = (verify(NAME, quick=True, seed=seed).runs[0] for seed in (3, 3, 4))
    assert once.checks == again.checks != other.checks
    assert not set(once.trial.seed_range) & set(other.trial.seed_range)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "word"),
    [
        ({"algorithm": algorithms.Server}, "instance"),
        ({"algorithm": "server"}, "instance"),
        ({"gossip": "choco"}, "Choco"),
        ({"staleness": 0}, "Server"),
        ({"compressor": "topk"}, "option k"),
        ({"compressor": "topk", "k": 2, "gossip": "cta"}, "option gossip"),
        ({"T": 2}, "short"),
        ({"H": 7}, "divide"),
        ({"problem": "nc"}, "mu"),
        ({"lr": 2.5}, "conditions"),
    ],
)
def test_a_mistake_in_a_trial_is_named(trials: list[Trial], change: dict, word: str) -> None:
    trials.append(replace(trials[0], **change))
    (failure,) = quick().failures
    assert word in failure


@pytest.mark.slow
def test_faulty_run_is_a_failure(trials: list[Trial]) -> None:
    trials.append(replace(trials[0], noise="shared"))
    (problem,) = quick().failures
    assert all(name in problem for name in ("independent", "derived", "bound"))


@pytest.mark.slow
def test_theorem_without_trials_is_a_failure(trials: list[Trial]) -> None:
    trials.clear()
    lacking, *others = quick().failures
    assert "trials()" in lacking
    assert set(others) == {"no trial was run", "no negative control"}


@pytest.mark.slow
def test_a_loose_bound_is_not_attained(monkeypatch: pytest.MonkeyPatch) -> None:
    loose = replace(THEOREMS[NAME], bound=2 * THEOREMS[NAME].bound)
    monkeypatch.setitem(THEOREMS, NAME, loose)
    report = quick()
    assert report.worst is not None
    assert report.worst.ratio == pytest.approx(0.5)
    assert any("worst case" in problem for problem in report.failures)
    assert any("derived bound differs" in problem for problem in report.failures)


@pytest.mark.slow
def test_a_wrong_constant_of_a_compressor_is_a_failure(
    trials: list[Trial], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Compressor constants are checked when no theorem is named."""
    monkeypatch.setattr("theory.verify.command.declaration_failures", list)  # slow, and unrelated
    for name in [name for name in THEOREMS if name != NAME]:
        monkeypatch.delitem(THEOREMS, name)
    assert main(["verify", "--quick"]) == 0
    wrong = replace(ERROR_BOUNDS["topk"], value=2 * ERROR_BOUNDS["topk"].value)
    monkeypatch.setitem(ERROR_BOUNDS, "topk", wrong)
    assert main(["verify", "--quick"]) == 1
    assert "topk: violated" in capsys.readouterr().out


@pytest.mark.slow
def test_nonfinite_numbers_produce_valid_json() -> None:
    report = quick()
    run = report.runs[0]
    checks = (replace(run.checks[0], value=float("inf"), low=float("nan")), *run.checks[1:])
    text = json.dumps(as_json(replace(report, runs=(replace(run, checks=checks),))))
    assert "inf" in text
    assert "Infinity" not in text
    assert "NaN" not in text


@pytest.mark.slow
def test_a_failed_identity_fails_the_theorems_that_use_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(IDENTITIES, "geometric_sum", lambda: False)
    assert quick().failures == ("identity geometric_sum is not proved",)
    assert quick("clipped-gd").ok


@pytest.mark.slow
def test_a_false_axiom_fails_the_theorems_that_use_it(monkeypatch: pytest.MonkeyPatch) -> None:
    true = AXIOMS["exponential"]
    false = replace(true, terms=lambda x: {**true.terms(x), "exp": true.terms(x / 2)["exp"]})
    monkeypatch.setitem(AXIOMS, "exponential", false)
    assert "axiom exponential is violated by a random instance" in quick().failures


def test_an_unwritable_report_is_a_usage_error(tmp_path, capsys):
    assert main(["verify", NAME, "--quick", "--json", str(tmp_path)]) == 2
    assert "is a folder" in capsys.readouterr().err
