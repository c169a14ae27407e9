"""Units, the order of the variants and the draw of the gradient times decide no result."""

from dataclasses import replace
from functools import cache
from math import erf, isnan

import numpy as np
import pytest

import mpiddl
from bench.curves.judging import RowJudge
from bench.curves.small_step import small_step_notice
from bench.curves.timing import MAX_GRADIENTS, mean_seconds
from bench.harness.runner import simulate_job
from bench.harness.variants import parse_spec
from bench.inputs import datasets
from bench.predictions.checks import Status
from bench.predictions.convergence import check_prediction
from bench.predictions.reference import check_run
from bench.predictions.selection import _step_size
from bench.predictions.study import run_study
from bench.run.options import RunOptions
from tests.bench.tables import table_of

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("error::RuntimeWarning")]
RANDOM = np.random.default_rng(7)
FEATURES = RANDOM.normal(size=(90, 3))
LABELS = 2 + FEATURES @ [1, -1, 0.5] + RANDOM.normal(size=90)


@pytest.fixture(autouse=True)
def fewer_runs(monkeypatch):
    monkeypatch.setattr("bench.predictions.study.MAX_RUNS", 512)
    monkeypatch.setattr("bench.curves.timing.MAX_GRADIENTS", MAX_GRADIENTS // 10)


def raw_data(label_scale=1.0, column_scale=1.0, loss="least_squares"):
    labels = label_scale * LABELS if loss == "least_squares" else LABELS > 2
    return datasets.from_arrays(FEATURES * [1, column_scale, 1], labels, loss, "raw")


def judged(data, *names, grid=None):
    """Return the rows of a short run on two workers, with simulations in place of MPI."""
    specs = [*map(parse_spec, names)]
    table = replace(table_of("logistic", 2, steps=16), source=data, _problems={}, _objectives={})
    table.step_size = _step_size(table, specs)
    judge = RowJudge(RunOptions(grid=grid, claims=()))
    rows = []
    for plan in judge.plan([(table, spec) for spec in specs]):
        study = run_study(table, plan)
        rows.append(judge.judge(table, plan, study, study.simulation))
    return rows


@cache
def gossip_row(label_scale):
    return judged(raw_data(label_scale), "gossip-ring")[0]


def assert_is_sound(row):
    assert row.verdict != "FAILS", row.checks
    assert row.target_cost.bytes != 0
    assert row.target_cost.seconds != 0


@pytest.mark.parametrize("scale", [3e-14, 7e8])
def test_the_unit_of_the_labels_changes_no_verdict_and_no_cost(scale):
    row = gossip_row(scale)
    assert_is_sound(row)
    assert row.record["evidence"] == "theory"
    assert vars(row.target_cost) == pytest.approx(vars(gossip_row(1).target_cost))
    assert row.gap.value / scale**2 == pytest.approx(gossip_row(1).gap.value)


@pytest.mark.parametrize("scale", [3e-14, 7e8])
def test_a_wrong_curve_fails_in_any_unit(scale):
    row = gossip_row(scale)
    doubled = replace(row.study, gaps=2 * row.study.gaps)
    assert check_prediction(doubled).status is Status.FAILED

    longer_steps = simulate_job(row.table.job(row.plan.spec, 1.01 * row.study.step_size))
    outcome = replace(row.outcome, mpi_curve=longer_steps.curve)
    assert check_run(outcome)["reference"].status is Status.FAILED


@pytest.mark.parametrize("loss", ["logistic", "least_squares"])
@pytest.mark.parametrize("scale", [1e-9, 1e4, 1e9])
def test_the_unit_of_a_column_fails_no_row(loss, scale):
    rows = judged(raw_data(column_scale=scale, loss=loss), "bsp")
    assert_is_sound(rows[0])

    # The classifier needs that column: without it, its loss would be 0.62 instead of 0.58.
    helps_to_leave_out = scale > 1 and loss == "least_squares"
    assert ("limited most by feature 2" in small_step_notice(rows)) == helps_to_leave_out


def test_the_order_of_the_variants_changes_no_cost():
    names = "bsp / allreduce / sgd:3", "bsp / allreduce / sgd:0.2"
    diverging, converging = judged(raw_data(), *names)
    assert isnan(diverging.target_cost.bytes)
    assert converging.target_cost.bytes > 0
    assert judged(raw_data(), *names[::-1])[0].target_cost == converging.target_cost


@pytest.mark.parametrize("step_size", [1e-30, 3.0])
def test_a_step_size_that_does_not_learn_never_reaches_the_target(step_size):
    (row,) = judged(raw_data(), "bsp", grid=(step_size,))
    assert row.target.value < row.study.gaps[0, 0]
    assert isnan(row.target_cost.seconds)


@pytest.mark.parametrize("seed", [0, 1000, 2000])
def test_the_time_of_a_few_steps_is_their_expected_time(seed, monkeypatch):
    row = gossip_row(1)
    monkeypatch.setattr("bench.curves.timing.MAX_GRADIENTS", MAX_GRADIENTS)
    table = replace(row.table, compute_times=replace(row.table.compute_times, seed=seed))
    slower_of_two = 1e-3 * (1 + erf(1 / 2))  # of log-normal times with sigma = 1
    seconds = mean_seconds(table, row.outcome.job, row.study, point=3)
    assert seconds[3] == pytest.approx(3 * slower_of_two, rel=0.15)


def test_a_rare_category_that_slows_training_is_named(tmp_path):
    def notice(colours):
        x = np.random.default_rng(0).normal(size=len(colours))
        lines = (f"{a},{colour},{2 * a}\n" for a, colour in zip(x, colours, strict=True))
        (tmp_path / "data").write_text("x,colour,y\n" + "".join(lines))
        data = datasets.read(tmp_path / "data", loss="least_squares")
        return small_step_notice(judged(data, "bsp"))

    colours = ["red", "blue"] * 300
    assert not notice(colours)
    assert "limited most by category 'pink' of column 2 ('colour')" in notice([*colours, "pink"])


def test_a_column_is_not_blamed_if_training_is_as_slow_without_it():
    features = np.random.default_rng(1).random((200, 16)) < [*[0.7] * 14, 1, 0.03]
    labels = features[:, :3].sum(axis=1) > features[:, 3:6].sum(axis=1)
    data = datasets.from_arrays(1.0 * features, labels, "logistic", "raw")
    assert "limited most by" not in small_step_notice(judged(data, "bsp"))


def test_an_exact_formula_is_not_blamed_for_outliers():
    study = gossip_row(1).study
    gaps = study.gaps.copy()
    gaps[0] *= 1e4
    study = replace(study, gaps=gaps, sampled_gaps=gaps)
    assert "the runs vary too much" in check_prediction(study).detail
    assert "Gaussian" in check_prediction(replace(study, is_exact=False)).detail


@pytest.mark.parametrize(("label_scale", "column_scale"), [(3e-14, 1), (7e8, 1), (1, 1e8)])
def test_sgd_as_a_rule_is_stable_and_unbiased_in_any_unit(label_scale, column_scale):
    arrays = FEATURES * [1, column_scale, 1], LABELS * label_scale
    result = mpiddl.analyse_rule(
        "sgd", arrays, loss="least_squares", features="raw", workers=2, steps=8
    )
    assert not result.failed
    assert "no bias" in result.verdict
