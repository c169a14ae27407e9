from __future__ import annotations

import json
from dataclasses import replace

import pytest
from matplotlib.figure import Figure
from rich.console import Console

from bench.claims import ClaimBudget, claims
from bench.cli import parse
from bench.curves import tuned_row as bench_rows
from bench.harness.jobs import Outcome, timing_dependent
from bench.harness.judge import Decision
from bench.harness.sweep import TableSettings, TunedTable
from bench.harness.variants import parse_spec
from bench.perfmodel.cluster import NETWORKS
from bench.report import slides
from bench.run.report import FullRun, Report
from mpiddl.runtime.record import COLUMNS
from tests.symlinks import linked_copy

pytestmark = pytest.mark.slow

NETWORK = NETWORKS["10gbe"]
NAMES = ("bsp", "ef-sign", "asp", "top-k")
LEFT = [(parse_spec("bsp / gossip:hypercube / identity / whole"), "it needs 2^m ranks")]
CHEAP = ["linear_speedup", "bytes_on_the_wire", "bitwise_identical"]


@pytest.fixture(scope="module")
def material(simulated):
    """Options and results of a small --full run on four ranks, with MPI simulated."""
    options = parse(["--full", f"--claims={','.join(CHEAP)}", "--seeds", "6", "--compute", "1e-5"])
    settings = TableSettings(4, 0, 5, NETWORK.network, 1e-5)
    entries = [parse_spec(name) for name in NAMES]
    tables = [
        TunedTable("breast_cancer", entries, 8, (0.3, 1.0, 3.0), settings),
        TunedTable("digits_mlp", entries[:3], 8, (0.3,), settings),
    ]
    budget = ClaimBudget(4, options.seeds, 0)
    found = dict(simulated([job for table in tables for job in table.tuning_jobs()]))
    choices = [table.choose(found) for table in tables]
    jobs = [job for t, c in zip(tables, choices, strict=True) for job in t.final_jobs(c)]
    jobs += [job for name in options.claim_names for job in claims[name].jobs(budget)]
    for key, outcome in simulated(jobs).items():
        mpi_curve = outcome.curve if outcome.job.mpi else None
        backends = 2 if mpi_curve else 1
        found[key] = replace(
            outcome,
            mpi_curve=mpi_curve,
            identical=True if mpi_curve else None,
            wait_fractions=outcome.wait_fractions * backends,
        )
    return options, FullRun(tables, choices, LEFT, budget, found, {"variants": 1.5})


def make(material, change=None, **options) -> Report:
    given, full_run = material
    found = (
        {key: change(outcome) for key, outcome in full_run.outcomes.items()}
        if change
        else full_run.outcomes
    )
    return Report(replace(given, **options), replace(full_run, outcomes=found), NETWORK)


def shown(this: Report, width: int = 100) -> str:
    console = Console(width=width, file=open("/dev/null", "w"), record=True)
    this.show(console)
    return console.export_text()


def test_a_passing_report_shows_no_failure(material):
    this = make(material)
    assert this.exit_code == 0
    text = shown(this)
    assert "DIFFERS" not in text
    assert "differ" not in text
    assert text.count("HOLDS") == len(CHEAP)
    assert "--out DIR" in text.splitlines()[-1]
    assert "left out: bsp / gossip:hypercube: it needs 2^m ranks" in text


@pytest.mark.parametrize("width", [80, 100, 140])
def test_tables_fit_and_mark_the_best(material, width):
    this = make(material)
    lines = shown(this, width).splitlines()
    assert max(map(len, lines)) <= width
    for _, own in this.tables.values():
        best = [row for row in own if row.is_best]
        assert best
        assert best[0].gap.value == min(row.gap.value for row in own)
        assert any(line.startswith(f"* {best[0].spec.name}") for line in lines)


def test_every_row_prints_its_variant_string(material):
    this = make(material)
    text = shown(this)
    for row in this.rows:
        line = str(row.mpi_outcome.job.run.variant)
        assert line in text
        assert parse_spec(line).parsed == row.mpi_outcome.job.run.variant


def test_rows_have_intervals_accuracy_staleness_and_grid_edges(material):
    this = make(material)
    for row in this.rows:
        assert row.gap.low < row.gap.value < row.gap.high
        assert (row.staleness is not None) is (row.spec.name == "asp")
        assert row.at_grid_edge is (
            row.step_size in (0.3, 3.0) and row.mpi_outcome.job.run.problem.name != "digits_mlp"
        )
    accuracies = {name: [row.accuracy for row in own] for name, (_, own) in this.tables.items()}
    assert all(0.1 < accuracy < 1 for accuracy in accuracies["digits_mlp"])
    assert not any(accuracy > 0 for accuracy in accuracies["breast_cancer"])


def test_waiting_time_is_reported(material):
    this = make(material)
    lost = {
        row.spec.name: row.mpi_outcome.wait_fractions for row in this.tables["breast_cancer"][1]
    }
    assert all(0 < simulated == mpi < 1 for simulated, mpi in lost.values())
    assert f" {lost['bsp'][0]:.0%} " in shown(this)
    assert "under MPI" in shown(this)


def test_a_byte_mismatch_is_shown_and_exits_with_1(material, monkeypatch):
    right = bench_rows.cost_per_round
    wrong = lambda run: replace(right(run), bytes=right(run).bytes + 1)  # noqa: E731
    monkeypatch.setattr(bench_rows, "cost_per_round", wrong)
    this = make(material)
    assert this.exit_code == 1
    assert shown(this).count("DIFFERS") == len(this.rows)


def test_an_mpi_mismatch_is_shown_and_exits_with_1(material):
    def change(outcome: Outcome) -> Outcome:
        wrong = outcome.identical and outcome.job.key[2] == parse_spec("asp")
        return replace(outcome, identical=False, difference="the column loss") if wrong else outcome

    this = make(material, change)
    assert this.exit_code == 1
    assert shown(this).count("MPI and simulator differ in the column loss") == 2
    verdict = next(one for one in this.verdicts if one.name == "bitwise_identical")
    assert verdict.decision is Decision.FAILS


def test_a_failed_claim_exits_with_1(material):
    this = make(material)
    this.verdicts[0] = replace(this.verdicts[0], decision=Decision.FAILS)
    assert this.exit_code == 1
    this.verdicts[0] = replace(this.verdicts[0], decision=Decision.UNDECIDED)
    assert this.exit_code == 0


def load(folder, name):
    return json.loads((folder / name).read_text("utf-8"))


@pytest.fixture(scope="module")
def folder(material, tmp_path_factory):
    out = tmp_path_factory.mktemp("out")
    this = make(material, out=out)
    this.save({"ranks": 4})
    assert str(out) in shown(this)
    return out


def test_curves_hold_every_run_with_predictions_beside_measurements(material, folder):
    curves, full_run = load(folder, "curves.json"), material[1]
    simulated = [curve for curve in curves if curve["world"] == "simulator"]
    keys = {key for key in full_run.outcomes if key[0] == "table"}
    assert len(simulated) == len(keys)
    assert len(curves) == len(keys) + sum(map(len, (t.specs for t in full_run.tables)))
    for curve in curves:
        assert len({len(curve[name]) for name in (*COLUMNS, "bytes_predicted")}) == 1
        if not curve["variant"].startswith("asp"):
            assert curve["bytes"] == curve["bytes_predicted"]
        assert curve["bytes"][-1] == curve["bytes_predicted"][-1]
        assert curve["seconds"] == sorted(curve["seconds"])
    chosen = {(c["problem"], c["name"], c["seed"]) for c in simulated if c["chosen"]}
    assert len(chosen) == 5 * 7


def test_tables_verdicts_and_machine_are_written(folder):
    table = load(folder, "table.json")
    assert {row["problem"] for row in table} == {"breast_cancer", "digits_mlp"}
    for row in table:
        assert row["identical"] is True
        assert row["total_bytes"] == row["bytes_formula"] * row["rounds"]
        assert row["gap_low"] < row["gap"] < row["gap_high"]
        assert (row["staleness"] is None) is (row["synchronization"] == "bsp")
        assert row["n"] + row["servers"] == 4
    assert [verdict["name"] for verdict in load(folder, "verdicts.json")] == CHEAP
    machine = load(folder, "machine.json")
    assert machine["ranks"] == 4
    assert machine["stages"] == {"variants": 1.5}
    run = machine["run"]
    assert run["network"]["name"] == "10gbe"
    assert run["gradient_seconds"] == {"breast_cancer": 1e-5, "digits_mlp": 1e-5}
    assert run["problems"]["digits_mlp"]["f_star"] is None
    assert run["problems"]["breast_cancer"]["target"] > 0


def test_asynchronous_runs_can_be_replayed_from_their_files(material, folder):
    names = {path.name for path in (folder / "replays").iterdir()}
    assert names == {"asp--breast_cancer.json", "asp--digits_mlp.json"}
    rows = [row for row in make(material).rows if timing_dependent(row.mpi_outcome.job.run)]
    assert len(names) == len(rows)
    assert (folder / "report.html").exists()


def test_replays_of_an_earlier_bench_are_removed(material, tmp_path):
    (tmp_path / "replays").mkdir()
    (tmp_path / "replays" / "old--iso.json").write_text("{}")
    make(material, out=tmp_path).save({"ranks": 4})
    assert "old--iso.json" not in {path.name for path in (tmp_path / "replays").iterdir()}


def test_the_rates_and_pictures_of_an_earlier_bench_are_removed(material, tmp_path):
    for name in "rates.json", "convex_rates.json":
        (tmp_path / name).write_text("[]")
    (tmp_path / "loss-curves.svg").write_text(slides._svg(Figure()))
    make(material, out=tmp_path).save({"ranks": 4, "finished": False})
    assert not [*tmp_path.glob("*rates.json"), *tmp_path.glob("*.svg")]


def test_nothing_is_written_without_a_folder(material, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    make(material).save({})
    assert not list(tmp_path.iterdir())


def test_saving_leaves_the_target_of_a_linked_replays_folder(material, tmp_path):
    (tmp_path / "original/replays").mkdir(parents=True)
    (tmp_path / "original/replays/mine.json").write_text("{}")
    with linked_copy(tmp_path / "original", tmp_path / "fork", files_only=False) as fork:
        make(material, out=fork).save({"ranks": 4, "finished": False})
    assert (fork / "table.json").exists()
