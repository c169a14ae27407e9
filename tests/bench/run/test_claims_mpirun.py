"""A run's exit code with claims, and what it does to an earlier run's folder."""

import json

import pytest

from tests.launcher import launch, mpirun
from tests.symlinks import linked_copy

pytestmark = [pytest.mark.slow, pytest.mark.skipif(mpirun() is None, reason="needs mpirun")]
WITH_DECISION = """
import runpy
from dataclasses import replace
from bench.harness.judge import Decision
from mpiddl_extras.experiments.bitwise_identical import BitwiseIdentical as Claim

right = Claim.judge
Claim.judge = lambda *arguments: replace(right(*arguments), decision=Decision.{})
runpy.run_module("mpiddl.bench", run_name="__main__")
"""
ROW = ("--full", "--problem", "iso", "--variant", "bsp", "--steps", "4")


@pytest.mark.parametrize(("decision", "code"), [("FAILS", 1), ("UNDECIDED", 0)])
def test_only_a_failed_claim_exits_with_1(tmp_path, decision, code):
    options = "--claims", "bitwise_identical", "--out", str(tmp_path)
    job = launch(1, ["-c", WITH_DECISION.format(decision), *ROW, *options])
    assert job.code == code, job.all
    (verdict,) = json.loads((tmp_path / "verdicts.json").read_text("utf-8"))
    assert (verdict["name"], verdict["outcome"]) == ("bitwise_identical", decision)


@pytest.mark.parametrize("files_only", [False, True])
def test_earlier_replays_are_removed_but_not_the_targets_of_links(tmp_path, files_only):
    (tmp_path / "original/replays").mkdir(parents=True)
    keys = "format", "variant", "problem", "servers", "gradient_seconds"
    (tmp_path / "original/replays/old.json").write_text(json.dumps(dict.fromkeys(keys, 1)))
    with linked_copy(tmp_path / "original", tmp_path / "fork", files_only=files_only) as fork:
        job = launch(1, ["-m", "mpiddl.bench", *ROW, "--claims", "none", "--out", str(fork)])
    assert job.code == 0, job.all
    assert not [*(fork / "replays").iterdir()]
    assert (tmp_path / "original/replays/old.json").exists()
