"""The table of proved bounds beside one loss curve, with a rule whose averaging is removed."""

import json

import pytest

from tests.launcher import launch, mpirun

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(mpirun() is None, reason="no mpirun beside Python nor on PATH"),
]
BROKEN_GOSSIP = """
import sys
from mpiddl.bench import main
from mpiddl_extras.rules.commands.bounds import setting
from mpiddl.rules import survey
from bench.predictions import tables

def d_psgd(worker, state, lr):
    state.x = state.x - lr * worker.grad(state.x)

survey.d_psgd = d_psgd
for name in setting.PERIODS.keys() - {"local_sgd", "d_psgd"}:
    del setting.PERIODS[name]
tables.QUICK_LINEAR_ROWS = "stale-gossip-3"
sys.exit(main(sys.argv[1:]))
"""


def test_a_rule_without_averaging_fails_the_run(tmp_path):
    options = ["--quick", "--steps", "4", "--problem", "breast_cancer", "--out", str(tmp_path)]
    job = launch(4, ["-c", BROKEN_GOSSIP, "--only", "curves,bounds", *options])
    assert job.code == 1, job.all
    assert "1 row: 1 hold" in job.out
    assert "2 bounds: 1 hold, 1 fail" in job.out
    assert "4 simulated workers" in job.out
    assert "No. A check fails for 1 of 2 algorithms: d_psgd." in job.out
    local, gossip = json.loads((tmp_path / "bounds.json").read_text("utf-8"))
    assert (local["verdict"], gossip["verdict"]) == ("HOLDS", "FAILS")
    assert gossip["measured"] == pytest.approx(gossip["isolated"], rel=0.01)
    assert (local["mpi_steps"], [*local["controls"].values()]) == (24, [True] * 3)
    assert local["terms"]["rate"]["measured"] == pytest.approx(0.99**8)
    assert "proved bounds" in (tmp_path / "report.html").read_text("utf-8")
