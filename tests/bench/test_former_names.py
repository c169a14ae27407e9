"""Programs written with the bench's released names, and readers of its stored keys."""

from __future__ import annotations

import json
from dataclasses import replace
from importlib import import_module

import pytest

from bench._compat import RENAMED_CLAIMS
from bench.claims import ClaimBudget, claims, verdicts
from bench.cli import parse
from bench.commands.run.rows import TunedRow
from bench.commands.run.saved import curve_record
from bench.harness.jobs import Job
from bench.harness.variants import parse_spec
from bench.output.schema import STORED_KEYS, CurveRecord, RowRecord, build
from mpiddl import Run, problem
from mpiddl.errors import ConfigurationError
from tests.launcher import launch

RELEASED_CLAIMS = """
    advisor_is_right asynchronous_bound asynchronous_noise backup_workers bytes_on_the_wire
    collective_cost critical_density critical_period critical_staleness difference error_feedback
    error_feedback_signs exponent_in_T exponent_in_T_decreasing exponent_in_T_remembered few_words
    free_density graph_consensus heterogeneity large_batch linear_speedup local_consensus
    local_price loss_by_bytes majority_vote outer_momentum overlap same_in_both_worlds spectral_gap
    speedup_of_cells staleness staleness_price staleness_zero time_to_target time_to_target_gossip
    unbiased_noise unbiased_noise_shared wall_clock worst_case
""".split()


@pytest.mark.slow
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


@pytest.mark.slow
def test_every_released_claim_is_listed_once_and_found_by_both_names():
    listed = [RENAMED_CLAIMS.get(name, name) for name in RELEASED_CLAIMS]
    assert len({*listed} & {*claims}) == len(RELEASED_CLAIMS)
    assert RENAMED_CLAIMS.keys().isdisjoint(claims)
    for released, current in zip(RELEASED_CLAIMS, listed, strict=True):
        assert released in claims
        assert claims[released] is claims[current]
        assert claims.resolve(released) == claims.resolve(released.upper()) == current
        assert parse(["--claims", released]).claim_names == (released,)
        assert len(parse(["--claims", f"{released},{current}"]).claim_names) == 1


def test_an_error_offers_only_the_current_names_and_a_former_one_stays_taken():
    with pytest.raises(ConfigurationError, match="compressed_gossip") as error:
        claims["nosuch"]
    assert "few_words" not in str(error.value)
    with pytest.raises(ConfigurationError, match="already registered"):
        claims.register("few_words")(claims["worst_case"])


@pytest.mark.parametrize("name", ["same_in_both_worlds", "bitwise_identical"])
def test_a_verdict_has_the_name_asked_for_and_is_stored_under_both(name: str):
    (verdict,) = verdicts([name], {}, ClaimBudget(ranks=1, seeds=1, seed=0))
    stored = verdict.as_dict()
    assert verdict.name == name
    assert (stored["name"], stored["listed_name"]) == ("same_in_both_worlds", "bitwise_identical")


@pytest.mark.slow
def test_both_names_give_one_verdict_and_a_folder_with_only_the_former_opens(tmp_path):
    options = "--quick --problem iso --steps 8 --variant asp/ps --claims".split()
    stored = []
    for name in ("bitwise_identical", "same_in_both_worlds"):
        job = launch(2, ["-m", "mpiddl.bench", *options, name, "--out", str(tmp_path / name)])
        assert "1 claim: 1 hold" in job.out, job.all
        stored += json.loads((tmp_path / name / "verdicts.json").read_text("utf-8"))
    assert stored[0] == stored[1]
    folder = tmp_path / name
    del stored[1]["listed_name"]
    (folder / "verdicts.json").write_text(json.dumps(stored[1:]), "utf-8")
    (folder / "report.html").unlink()
    job = launch(1, ["-m", "mpiddl.bench", "report", str(folder)])
    assert stored[1]["claim"] in (folder / "report.html").read_text("utf-8"), job.all
