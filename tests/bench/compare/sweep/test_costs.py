"""A sweep's cost to the target."""

import csv
import json
from dataclasses import replace
from math import nan

import numpy as np
import pytest

import mpiddl
from bench.compare.sweep.costs import cost_to_target, score_rounds, simulate_with_fine_curve
from bench.harness.jobs import Job
from bench.harness.runner import simulate_job
from mpiddl.problems.network import NeuralNetwork
from mpiddl.runtime.record import COLUMNS, Curve
from mpiddl.runtime.snapshots import Snapshots
from tests.bench.compare.sweep.sweeps import sweep

LONG = "--sharding iid --epochs 3 --grid 1".split()  # 68 rounds
BSP = "--problem digits_mlp --variant bsp".split()


def costs(summary):
    return [(row.seconds_to_target, row.bytes_to_target) for row in summary.rows]


def curve(rounds, scores):
    points = (
        {"clock": clock, "seconds": clock / 2, "bytes": 10 * clock, "accuracy": score}
        for clock, score in zip(rounds, scores, strict=True)
    )
    return Curve(tuple(tuple(point.get(name, nan) for name in COLUMNS) for point in points))


@pytest.mark.parametrize(("target", "rounds"), [(0.05, 0), (0.2, 1), (0.65, 18), (0.95, None)])
@pytest.mark.parametrize("sign", [1, -1])
def test_the_cost_is_that_of_whole_rounds_until_the_first_crossing(target, rounds, sign):
    fine = curve([0, 1, 16, 20, 24], sign * np.array([0.1, 0.5, 0.5, 0.9, 0.2]))
    expected = None if rounds is None else (rounds / 2, 10 * rounds)
    assert cost_to_target(fine, sign * target, higher_is_better=sign > 0) == expected


def test_a_score_may_be_undefined_before_training():
    assert cost_to_target(curve([0, 1], [nan, 0.5]), 0.2) == (0.5, 10)


@pytest.mark.slow
def test_the_cost_does_not_depend_on_the_snapshots(tmp_path):
    cases = [*BSP, "--variant", "asp", "--variant", "asp/pairwise:ring", "--variant", "pipe-1"]
    options = "--seeds=1 --grid=0.1 --target=0.88".split()  # reached where the points are sparse
    options += ["--stragglers", "lognormal:1e-2,sigma=1"]  # so that workers drift apart
    few, many = (
        costs(sweep(tmp_path, *LONG, *options, snapshots, cases=cases)[0])
        for snapshots in ("--snapshots=1", "--snapshots=100")
    )
    assert few == many
    assert np.all(np.array(few, dtype=float) > 0)


@pytest.mark.slow
def test_the_cost_and_its_spread_are_those_of_runs_scored_in_every_round(tmp_path, capsys):
    (row,) = sweep(tmp_path, *LONG, "--seeds=3", "--target=0.7", cases=BSP)[0].rows
    exact = []
    for seed in range(3):
        problem = mpiddl.problem("digits_mlp", 4, seed, sharding="disjoint", dtype="float32")
        run = mpiddl.simulate(mpiddl.Run(row.variant, problem, 68, eval_every=1))[0].curve
        exact.append(run["bytes"][run["accuracy"] >= 0.7][0])

    assert row.bytes_to_target == pytest.approx(np.mean(exact), rel=1 / 8)
    assert row.bytes_to_target_std == pytest.approx(np.std(exact, ddof=1), abs=np.mean(exact) / 8)
    assert f"{100 * row.bytes_to_target_std / row.bytes_to_target:.0f} %" in capsys.readouterr().out


@pytest.mark.slow
def test_the_fine_curve_takes_no_pass_over_the_training_data(tmp_path, monkeypatch):
    passes, loss = [], NeuralNetwork.loss
    monkeypatch.setattr(NeuralNetwork, "loss", lambda *given: passes.append(1) or loss(*given))
    sweep(tmp_path, *LONG, "--seeds=1", "--snapshots=2", cases=BSP)
    assert 3 <= len(passes) < len(score_rounds(68)) / 2


@pytest.mark.slow
@pytest.mark.parametrize(
    "parts", ["bsp / allreduce", "local:2 / gossip:path", "ssp:1 / allreduce", "asp / ps:servers=1"]
)
def test_a_point_of_the_fine_curve_keeps_one_model_and_has_the_exact_score(parts, monkeypatch):
    problem = mpiddl.problem("digits_mlp", 4, sharding="disjoint")
    run = mpiddl.Run(f"{parts} / sgd:0.5", problem, 24, eval_every=24)
    every_round = simulate_job(Job(parts, replace(run, eval_every=1))).curve

    sizes, put = [], Snapshots.put
    monkeypatch.setattr(Snapshots, "put", lambda self, x: sizes.append(x.size) or put(self, x))
    _, fine = simulate_with_fine_curve(Job(parts, run))
    assert [*fine["accuracy"]] == [*every_round["accuracy"][score_rounds(24)]]
    assert sum(sizes) / problem.layout.size <= len(fine.rows) + 2 * problem.workers


@pytest.mark.slow
@pytest.mark.parametrize(("snapshots", "is_resolved"), [("8", False), ("68", True)])
def test_a_run_without_a_fine_curve_has_a_cost_only_if_it_resolves_it(
    tmp_path, capsys, snapshots, is_resolved
):
    options = [*LONG, "--snapshots", snapshots]
    before, _ = sweep(tmp_path, *options, cases=BSP)
    for path in tmp_path.glob("runs/*"):
        run = json.loads(path.read_text())
        del run["fine_curve"]
        path.write_text(json.dumps(run))
    capsys.readouterr()

    after, simulations = sweep(tmp_path, *options, cases=BSP)
    assert (simulations, after.rows[0].curve) == (0, before.rows[0].curve)
    assert costs(after) == (costs(before) if is_resolved else [(None, None)])
    assert ("?" not in capsys.readouterr().out) == is_resolved
    (line,) = csv.DictReader((tmp_path / "sweep.csv").read_text().splitlines())
    assert bool(line["bytes_to_target"]) == (line["cost_is_unknown"] == "False") == is_resolved


@pytest.mark.slow
def test_a_missed_target_is_not_an_unknown_cost(tmp_path):
    (row,) = sweep(tmp_path, "--target=1", cases=BSP)[0].rows
    assert (row.bytes_to_target, row.cost_is_unknown) == (None, False)
