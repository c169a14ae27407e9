"""Data of the sizes in papers: the memory of hosts, curves without a formula, and small steps."""

from copy import copy
from dataclasses import replace

import numpy as np
import pytest

import mpiddl
from bench.curves.rows import CheckedRow
from bench.curves.small_step import _larger_step_advice, small_step_notice
from bench.harness.jobs import Outcome
from bench.harness.variants import parse_spec
from bench.inputs import datasets, memory
from bench.predictions.adapters import objective_of
from bench.predictions.planning import baseline, variant_plan
from bench.predictions.study import MonteCarloSampler, run_study
from mpiddl.errors import ConfigurationError
from mpiddl.problems import logistic, minimum
from mpiddl_extras.rules.analysis.task import Task
from tests.bench.tables import table_of
from theory.curves import objective
from theory.curves.sparse_rows import SparseRows


def test_a_file_that_no_rank_can_hold_is_refused_before_it_is_dense(tmp_path, monkeypatch):
    path = tmp_path / "data"
    path.write_text("+1 1:1\n-1 2000:1\n" * 100 + "+1 malformed\n")
    monkeypatch.setattr(memory, "free_bytes", lambda: 1e6)
    with pytest.raises(
        ConfigurationError, match="402,000 entries .* a subset of the rows, or more"
    ):
        datasets.read(path)


def test_points_that_share_a_pass_over_the_data_keep_their_values(monkeypatch):
    monkeypatch.setattr(objective, "MAX_CACHED_ENTRIES", 0)
    model = table_of("softmax").objective()
    x = np.random.default_rng(0).normal(size=(9, 5, model.d))
    for function in (model.loss, model.gradient):
        expected = [function(point) for point in x]
        np.testing.assert_allclose(objective.along_curves(function, model, x), expected)


@pytest.mark.parametrize("loss", ["logistic", "least_squares", "softmax"])
@pytest.mark.parametrize("scaling", ["standardised", "raw"])
@pytest.mark.parametrize("density", [0.05, 0.9])
def test_large_data_have_the_values_of_plain_products(monkeypatch, loss, scaling, density):
    random = np.random.default_rng(0)
    features = random.normal(size=(600, 30)) * (random.random((600, 30)) < density)
    labels = random.integers(2 if loss == "logistic" else 3, size=600)
    problem = datasets.from_arrays(features, labels, loss, scaling).problem(
        3, 0, sharding="disjoint"
    )
    x = random.normal(size=(5, problem.layout.size))

    def values(model):
        constants = model.smoothness, model.global_smoothness
        return model.loss(x), model.gradient(x), *model.local_gradients(x[None]), constants

    plain = values(objective_of(problem))
    monkeypatch.setattr(objective, "MAX_CACHED_ENTRIES", 0)
    monkeypatch.setattr(objective, "BLOCK_ROWS", 256)
    large = objective_of(problem)
    assert isinstance(large._table, SparseRows) == (density < 0.1)
    for found, expected in zip(values(large), plain, strict=True):
        np.testing.assert_allclose(found, expected, rtol=1e-10, atol=1e-13)


@pytest.mark.parametrize("unit", [1, 1e9])
def test_least_squares_on_many_rows_reads_only_a_factor(unit):
    random = np.random.default_rng(0)
    features = random.lognormal(size=(3000, 4))[:, [0, 1, 2, 3, 3]] * [unit, 1, 1, 1, 1]
    exact = np.array([1 / unit, 1, 1, 1, 1])
    targets = features @ exact + 1e-5 * random.normal(size=3000)  # normal equations would lose it
    model = objective.LinearModel("least_squares", features, targets, [range(3000)], 1, 0, exact)
    x = np.array([exact, 2 * exact])

    residuals = x @ features.T - targets
    assert sum(len(block) for block, _ in model._blocks) == 6
    np.testing.assert_allclose(model.loss(x), (residuals**2).mean(axis=1) / 2, rtol=1e-8)
    np.testing.assert_allclose(model.gradient(x)[1], residuals[1] @ features / 3000, rtol=1e-10)


def test_a_task_can_be_doubled_before_its_shards_are_padded():
    model = objective_of(table_of().problem())
    doubled = Task(model, model.x0, 0.0).doubled().model
    assert len(doubled.rows) == 2 * model.n


def test_a_hessian_in_blocks_has_every_row():
    rows = np.random.default_rng(0).normal(size=(2 * minimum.GRAM_ROWS + 1, 3))
    expected = rows.T @ rows / (4 * len(rows))
    np.testing.assert_allclose(logistic.loss_hessian(rows, np.zeros(3)), expected)


def test_the_curvature_of_many_rows_is_their_largest_singular_value():
    rows = np.random.default_rng(0).normal(size=(logistic.MAX_SVD_ROWS + 1, 5))
    expected = np.linalg.svd(rows, compute_uv=False)[0] ** 2 / (4 * len(rows))
    assert logistic.curvature_bound(rows) == pytest.approx(expected, rel=1e-12)


def checked_row(table, name, grid=None):
    plan = variant_plan(table, parse_spec(name), grid)
    study = run_study(table, plan)
    outcome = Outcome.of(table.job(plan.spec, study.step_size), study.simulation, None, None)
    return CheckedRow(table, plan, "no theorem", study, outcome, None, baseline(table, grid))


@pytest.mark.slow
def test_without_a_formula_samples_accept_a_row_and_reject_half_the_batch():
    row = checked_row(table_of("digits", steps=32), "local-4")
    assert (row.verdict, row.record["evidence"]) == ("HOLDS", "samples")
    assert row.record["predicted_gap_over_bsp"] == pytest.approx(
        row.record["gap_over_bsp"], rel=0.1
    )

    sampler = MonteCarloSampler(row.table, row.plan)
    sampler.objective = copy(sampler.objective)
    sampler.objective.batch //= 2
    control = replace(row, study=replace(row.study, gaps=sampler.ensemble(row.study.step_size)))
    assert control.verdict == "FAILS"
    assert "rank test" in control.curve_check.detail


@pytest.mark.slow
def test_a_formula_that_bsp_does_not_follow_is_no_baseline():
    row = checked_row(replace(table_of("rare"), step_size=2.0), "bsp")
    assert row.study.prediction is not None
    assert row.record["evidence"] == "samples"
    assert row.record["predicted_gap_over_bsp"] == 1


@pytest.mark.slow
def test_a_sampled_curve_claims_no_formula():
    result = mpiddl.compare_curves("local-4", "digits", workers=4, steps=8)
    assert result.is_sampled
    assert np.isfinite(result.curve["predicted_gap"]).all()
    assert "confirms a sampled curve (no formula)" in result.verdict


@pytest.mark.slow
def test_a_step_size_that_hides_the_differences_gets_a_notice():
    def notice(name, step_size):
        return small_step_notice([checked_row(table_of(steps=8), name, (step_size,))])

    assert notice("local-4", 0.001).endswith("--grid 0.01")
    assert not notice("local-4", 0.3)
    assert not notice("ps-2", 0.001)  # equals bsp at any step size
    assert not notice("ps-2-top-k", 0.02)  # differs even at a small one


@pytest.mark.slow
@pytest.mark.parametrize(
    ("step_size", "advice"), [(0.1, "--grid 1"), (1, "--grid 3"), (3, "try more --steps")]
)
def test_a_larger_step_is_advised_only_if_bsp_still_learns(step_size, advice):
    assert _larger_step_advice(table_of("rare", steps=8), step_size).endswith(advice)
