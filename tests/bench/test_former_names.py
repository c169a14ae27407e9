"""Programs written with the bench's released names, and readers of its stored keys."""

from __future__ import annotations

from dataclasses import replace
from importlib import import_module

import pytest

from bench.claims import ClaimBudget, claims
from bench.commands.run.rows import TunedRow
from bench.commands.run.saved import curve_record
from bench.harness.jobs import Job
from bench.harness.variants import parse_spec
from bench.output.schema import STORED_KEYS, CurveRecord, RowRecord, build
from mpiddl import Run, problem
from mpiddl.errors import ConfigurationError


def test_a_claim_runs_with_the_released_names(simulated):
    jobs, runner = import_module("bench.jobs"), import_module("bench.pool")
    budget = ClaimBudget(ranks=1, seeds=1, seed=0)
    claim = replace(claims["worst_case"], gam=0.5)
    (job,) = claim.jobs(budget)
    found = {job.key: jobs.Outcome.of(job, runner.simulated(job), real=None, replay=None)}
    assert found[job.key].real is found[job.key].services is None
    verdict = claim.judge(found=found, budget=budget)
    assert verdict.outcome is import_module("bench.verdict").Outcome.HOLDS
    assert verdict == claim.judge(simulated([job]), budget)
    wrong = replace(claim, gam=0.4)
    assert wrong.judge(simulated(wrong.jobs(budget)), budget).outcome.value == "FAILS"


def test_a_row_is_stored_under_both_keys_and_read_from_either(simulated):
    entry = parse_spec("local-4-ef-top-k")
    job = Job("row", Run(entry.variant(0.1), problem("iso", 2), 3))
    stored = TunedRow(entry, 0.1, False, [simulated([job])["row"]], None).as_dict()
    released = {"when": "local:4", "with_whom": "allreduce", "words": "ef+topk:0.1", "clocks": 3}
    assert released.items() <= stored.items()
    for left_out in (released, STORED_KEYS):
        row = build(RowRecord, {k: v for k, v in stored.items() if k not in left_out}, "row")
        assert [row.synchronization, row.architecture, row.compressor, row.rounds] == [
            *released.values()
        ]
    with pytest.raises(ConfigurationError, match="synchronization"):
        build(RowRecord, stored | {"when": None, "synchronization": None}, "row")


def test_a_curve_is_stored_under_both_keys_and_read_from_either(simulated):
    entry = parse_spec("bsp")
    job = Job(("table", "iso", entry, 0.1), Run(entry.variant(0.1), problem("iso", 2), 3))
    outcome = simulated([job])[job.key]
    row = TunedRow(entry, 0.1, False, [outcome], None)
    stored = curve_record(row, outcome, outcome.curve, world="simulator")
    for left_out in ("world", "backend"):
        curve = build(CurveRecord, {k: v for k, v in stored.items() if k != left_out}, "curve")
        assert curve.backend == curve.world == "simulator"
