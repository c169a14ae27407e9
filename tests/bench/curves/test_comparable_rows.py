"""A comparison in the default run changes one thing, or says that it changes two."""

import json
from dataclasses import replace
from io import StringIO
from itertools import product
from types import SimpleNamespace

import pytest
from rich.console import Console

from bench.curves.command import _waves
from bench.curves.judging import RowJudge
from bench.harness.runner import simulate_job
from bench.harness.variants import DEFAULT_PROBLEMS, full_specs, parse_spec
from bench.perfmodel.cluster import NETWORKS
from bench.predictions.selection import _step_size
from bench.predictions.study import run_study
from bench.predictions.tables import default_specs
from bench.run.options import RunOptions
from bench.run.results import RunOutput
from tests.bench.tables import table_of

TABLES = [
    *(default_specs(*flags) for flags in product((True, False), repeat=2)),
    *(full_specs(*setting) for setting in product(DEFAULT_PROBLEMS, (True, False))),
]


def graphs_without_synchronous_row(specs):
    rows = [(str(spec.parsed.sync), str(spec.parsed.architecture)) for spec in specs]
    return {graph for _, graph in rows if graph.startswith("gossip") and ("bsp", graph) not in rows}


def test_every_graph_has_its_synchronous_row():
    assert not any(map(graphs_without_synchronous_row, TABLES))
    assert graphs_without_synchronous_row(map(parse_spec, ["gossip-ring", "stale-gossip-3"]))


def bench(folder, *names, grid=None, target=None):
    """Return the output and the stored rows of a short run, with simulations in place of MPI."""
    specs = [*map(parse_spec, names)]
    table = replace(table_of(steps=8))
    table.step_size = _step_size(table, specs)
    console = Console(file=StringIO(), width=100)
    options = RunOptions(out=folder, grid=grid, target=target, claims=())
    results, judge = RunOutput(options, console, {}, NETWORKS["10gbe"]), RowJudge(options)
    output = results.ask("curves")
    for plan in judge.plan([(table, spec) for spec in specs]):
        study = run_study(table, plan)
        job = table.job(plan.spec, study.step_size)
        output.add(judge.judge(table, plan, study, simulate_job(job)))
    output.summary()
    return console.file.getvalue(), json.loads((folder / "table.json").read_text("utf-8"))


@pytest.mark.slow
def test_a_row_with_its_own_step_size_is_compared_with_bsp_at_that_one(tmp_path):
    text, (bsp, recipe) = bench(tmp_path, "bsp", "recipe:bsp_a2a:0.2")
    assert recipe["gap"] > 1.2 * bsp["gap"]
    assert recipe["gap_over_bsp"] == pytest.approx(1)
    assert (bsp["bsp_step_size"], recipe["bsp_step_size"]) == (0.3, 0.2)
    assert text.count("own step size: the ratio is to bsp at 0.2") == 1

    # Both reach the target, but neither is ranked.
    assert recipe["seconds_to_target"] > bsp["seconds_to_target"]
    assert "reaches the target first" not in text
    assert (bsp["is_best"], recipe["is_best"]) == (False, False)


@pytest.mark.slow
def test_rows_that_all_have_one_step_size_set_the_target_and_are_ranked(tmp_path):
    text, rows = bench(tmp_path, "recipe:fedavg:0.05", "recipe:bsp_a2a:0.05")
    assert "size 0.05), in simulated runs" in text
    assert "own step size" not in text
    assert "breast_cancer, at step size 0.05:" in text
    assert sum(row["is_best"] for row in rows) == 1


@pytest.mark.slow
def test_another_optimizer_says_that_its_baseline_differs(tmp_path):
    text, _ = bench(tmp_path, "recipe:adam")
    assert (
        "own step size and optimizer: the ratio is to bsp with plain SGD at step size 0.3" in text
    )


@pytest.mark.slow
def test_a_tuned_row_says_if_bsp_has_another_step_size(tmp_path):
    text, (bsp, rand_k) = bench(tmp_path, "bsp", "rand-k", grid=(0.3, 1.0, 3.0))
    assert bsp["step_size"] != rand_k["step_size"]
    assert text.count(f"the ratio is to bsp at its own best step size, {bsp['step_size']:g}") == 1


@pytest.mark.parametrize(
    ("ranks_per_core", "rows", "sizes"), [(16, 28, [2, 26]), (16, 1, [1]), (1, 40, [32, 8])]
)
def test_only_crowded_cores_start_with_a_short_wave(ranks_per_core, rows, sizes):
    waves = _waves(SimpleNamespace(size=32, ranks_per_core=ranks_per_core), rows)
    assert [*map(len, waves)] == sizes
    assert [index for wave in waves for index in wave] == [*range(rows)]


@pytest.mark.slow
def test_equal_curves_tie(tmp_path, monkeypatch):
    monkeypatch.setattr("bench.curves.timing.MAX_GRADIENTS", 100)
    text, (bsp, *others) = bench(tmp_path, "bsp", "fp16", "bsp / allreduce / bf16")
    assert "first: bsp and fp16 and bsp / allreduce / bf16 (a tie, within 5%)" in text
    assert others[-1]["runs"] == pytest.approx(bsp["runs"], rel=0.05)
    for row in others:
        assert row["gap_over_bsp"] == pytest.approx(1, abs=0.01)
        share = row["bytes_to_target"] / row["total_bytes"]
        assert share == pytest.approx(bsp["bytes_to_target"] / bsp["total_bytes"], rel=0.01)


@pytest.mark.slow
def test_a_target_that_the_start_meets_has_no_winner(tmp_path):
    assert "reaches the target first" in bench(tmp_path, "bsp", "local-4", target=0.2)[0]
    assert "reaches the target first" not in bench(tmp_path, "bsp", "local-4", target=9.0)[0]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("grid", "is_at_edge"), [((1e-3, 0.3), True), ((1e-3, 0.3, 1e3), False), ((0.3,), False)]
)
def test_a_step_size_at_the_edge_of_the_grid_gets_a_notice(tmp_path, grid, is_at_edge):
    text, (row,) = bench(tmp_path, "bsp", grid=grid)
    assert row["step_size"] == 0.3
    assert ("edge of the grid" in " ".join(text.split())) is is_at_edge
