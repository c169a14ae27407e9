"""The laws on MPI runs: they hold for the library, and each fails for a fault of its own."""

import json

import pytest

from tests.launcher import launch, mpirun

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(mpirun() is None, reason="no mpirun beside Python nor on PATH"),
]
FAULTS = """
import json, re
from dataclasses import replace
from unittest.mock import patch
from bench.laws.runs import IndependentModels, run_law
from bench.harness.root import communicator, from_root
from tests.bench.tables import table_of

def plan():
    from bench.laws.judging import plan_laws
    return plan_laws(table)[0]

def verdict(name, pattern="", replacement=""):
    runs = [replace(run, variant=re.sub(pattern, replacement, run.variant)) for run in plans[name]]
    samples = run_law(comm, table, runs)
    if comm.rank == 0:
        from bench.laws.judging import judge_law
        return judge_law(table, name, runs, samples).verdict

def half(self, worker, step, right=IndependentModels.batch):  # pairs of workers share their batches
    return right(self, worker // 2 * 2, step)

table = table_of("breast_cancer", 6, "replicated")
with communicator() as comm:
    plans = from_root(comm, plan)
    right = {name: verdict(name) for name in plans}
    wrong = {
        "period": verdict("period", r"local:(\\d+)", lambda m: f"local:{int(m[1]) // 2}"),
        "spectral gap": verdict("spectral gap", "ring", "ring,gamma=0.7"),
        "delay": verdict("delay", r"ssp:(\\d+)", lambda m: f"ssp:{int(m[1]) + 1}"),
        "top-k density": verdict("top-k density", r"ef\\+", ""),
    }
    with patch.object(IndependentModels, "batch", half):
        wrong["linear speed-up"] = verdict("linear speed-up")
    if comm.rank == 0:
        print(json.dumps([right, wrong]))
"""
CAPPED_DELAY = """
import sys
from mpiddl import Variant
from mpiddl.bench import main
from mpiddl_extras.rules.commands.bounds.setting import PERIODS

def parse(text, right=Variant.parse):
    return right(text.replace("ssp:8", "ssp:4"))

for name in PERIODS.keys() - {"local_sgd"}:
    del PERIODS[name]

Variant.parse = staticmethod(parse)
sys.exit(main(sys.argv[1:]))
"""


def test_each_law_holds_and_fails_for_its_fault():
    job = launch(6, ["-c", FAULTS])
    assert job.code == 0, job.all
    right, wrong = json.loads(job.out)
    assert (len(right), {*right.values()}) == (5, {"HOLDS"})
    assert wrong == dict.fromkeys(right, "FAILS")


def test_a_failing_law_sets_the_exit_code_and_too_few_ranks_give_a_notice(tmp_path):
    options = ["--quick", "--problem", "breast_cancer", "--out", str(tmp_path)]
    job = launch(2, ["-c", CAPPED_DELAY, *options])
    assert job.code == 1, job.all
    assert {row["verdict"] for row in json.loads((tmp_path / "table.json").read_text())} == {
        "HOLDS"
    }
    period, delay, density = json.loads((tmp_path / "laws.json").read_text())
    assert [law["verdict"] for law in (period, delay, density)] == ["HOLDS", "FAILS", "HOLDS"]
    assert (delay["law"], delay["predicted"]) == ("delay", pytest.approx(1))
    assert delay["low"] < delay["measured"] < delay["high"] < 0.85
    assert "left out: linear speed-up (needs 4 ranks)" in job.out
    assert "exponent is off" in job.out
    assert not (tmp_path / "bounds.json").exists()  # they need --only bounds
    assert "No. A check fails for 1 of 3 laws: delay" in job.out
    page = (tmp_path / "report.html").read_text("utf-8")
    assert page.index("against steps") < page.index("exponent is off") < page.index("stall test")
