"""An analysis fits the user's problem and its budget, and says what it found and what it missed."""

import io
import json
from functools import partial
from math import isnan

import numpy as np
import pytest

import mpiddl
from bench.output import status
from mpiddl.rules import gallery, survey
from mpiddl_extras.rules.analysis.fixed_point import FixedPoint, find_fixed_point
from mpiddl_extras.rules.runs import analysis, budget, checks
from mpiddl_extras.rules.runs.loading import Graphs, make_rule
from mpiddl_extras.rules.runs.setting import Setting
from tests.mpiddl_extras.rules.analysis.quadratics import LR, UNEQUAL, quadratic, rounds_of
from tests.mpiddl_extras.rules.runs.small_analysis import analysed

pytestmark = pytest.mark.usefixtures("ample_budget")

SPECTRUM = np.array([0.5, 1.0, 2.0])


@pytest.mark.slow
def test_on_a_quadratic_the_formula_with_the_datas_values_is_the_measurement():
    problem = mpiddl.problem("het", 4, spectrum=SPECTRUM, sigma2=0.3, zeta2=6.0)
    result = mpiddl.analyse_rule(survey.sgd, problem, lr=0.02, steps=16)
    expected = {"h": SPECTRUM, "sigma": [0.1**0.5] * 3, "zeta": [2**0.5] * 3}
    for name, values in expected.items():
        assert result.constants[name] == pytest.approx(values)
    floor = result.formulas.noise_floor.subs({"lr": 0.02, "n": 4, "sigma": 0.3**0.5})
    assert result.properties["noise_floor"].measured == pytest.approx(float(floor), rel=0.15)
    assert result.max_step_size == pytest.approx(1, rel=0.01)
    assert (result.curve_confirmed, result.not_measured) == (True, [])
    for text in repr(result).replace("\n", " "), result._repr_html_():
        assert "sigma: standard deviation" in text
        assert (
            "h is from 0.5 to 2. Over all 3 directions, sigma = 0.548, zeta = 2.45, c = 0" in text
        )
    assert json.loads(json.dumps(result.as_dict()))["constants"]["h"] == pytest.approx(SPECTRUM)


def test_c_is_the_mean_of_curvature_times_gradient():
    task = quadratic(UNEQUAL)
    gradients = task.model.local_gradients(task.optimum[None, None])[0].ravel()
    assert abs(task.constants()["c"]) == pytest.approx(abs(np.mean(UNEQUAL * gradients)))


def test_a_network_keeps_the_formulas():
    result = mpiddl.analyse_rule(survey.sgd, "digits_mlp", workers=2, steps=2)
    assert str(result.formulas.max_step_size) == "2/h"


def drops_the_mean(worker, state, lr, decay=0):
    state.x -= lr * (worker.grad(state.x) + decay * state.x)
    worker.mean(state.x)


def two_islands(worker, state, lr):
    state.x = worker.mix(state.x - lr * worker.grad(state.x), np.kron(np.eye(2), [[0.5] * 2] * 2))


def half_shared(worker, state, lr):
    gradient = worker.grad(state.x)
    state.x -= lr * (gradient + worker.mean(gradient))


def rarely(worker, state, lr):
    state.x -= lr * worker.grad(state.x)
    if (worker.round + 1) % 200 == 0:
        state.x = worker.mean(state.x)


APART = drops_the_mean, partial(drops_the_mean, decay=0.5), two_islands, half_shared
TOGETHER = rarely, survey.d_psgd, survey.choco, survey.easgd, gallery.proxskip, gallery.sgp


@pytest.mark.slow
@pytest.mark.parametrize("function", APART + TOGETHER)
def test_models_that_nothing_brings_together_are_found(monkeypatch, function):
    monkeypatch.setattr(checks, "APART_GRADIENTS", 256)
    setting = Setting(mpiddl.problem("spec", 4), 0.1)
    rule = make_rule("rule", function, setting, Graphs("ring,gamma=0.5"), "topk:0.25")
    assert checks.workers_stay_apart(rule, setting, 0.1) == (function in APART)


@pytest.mark.slow
def test_what_does_not_fit_the_budget_is_named_and_not_judged(monkeypatch):
    def endless(*_, **__):
        while True:
            pass

    monkeypatch.setattr(budget, "thread_time", lambda: 0.0)  # each stage gets the whole budget
    monkeypatch.setattr(analysis._Study, "_settle", endless)
    monkeypatch.setattr(budget, "cpu_time_limit", lambda _, limit=budget.cpu_time_limit: limit(0.2))
    result = analysed(survey.sgd, workers=2, steps=2)
    assert result.not_measured[-3:] == ["noise floor", "bias", "speed-up"]
    assert isnan(result.noise_floor)
    assert not result.failed
    assert "--budget" in result.verdict
    assert "do not settle" not in result.verdict


@pytest.mark.slow
@pytest.mark.parametrize("last_stage", ["curve", "prediction"])
def test_a_prediction_that_the_budget_ends_has_its_reason(last_stage, monkeypatch):
    attempt = budget.Budget.attempt

    def ending(self, stage, work):
        if stage == last_stage:
            self._deadline = 0
        return attempt(self, stage, work)

    monkeypatch.setattr(budget.Budget, "attempt", ending)
    result = analysed(survey.sgd, workers=2, steps=2)
    assert "budget" in result.not_predicted
    assert "prediction" in result.not_measured
    is_measured = np.isfinite(result.curve["measured_gap"]).all()
    assert is_measured == (last_stage == "prediction") == ("curve" not in result.not_measured)


@pytest.mark.slow
def test_a_spent_budget_still_gives_the_run():
    result = analysed(survey.sgd, budget=1e-6)
    assert {"curve", "largest step", "bias"} < set(result.not_measured)
    assert result.curve["gap"][-1] < result.curve["gap"][0]
    assert "<img" in result._repr_html_()


@pytest.mark.slow
def test_no_run_of_a_long_period_passes_the_horizon(monkeypatch):
    def local_sgd(worker, state, lr, period):
        assert worker.round * period < 2400
        survey.local_sgd(worker, state, lr + 0 * worker.rank, period)

    monkeypatch.setattr(analysis, "EQUAL_ROUNDS_HORIZON", 2048)
    monkeypatch.setattr("mpiddl_extras.rules.analysis.stability.MAX_GRADIENTS", 512)
    monkeypatch.setattr(analysis, "HORIZON", 512)
    fits, too_long = (analysed(partial(local_sgd, period=h), workers=1) for h in (128, 400))
    assert fits.max_step_size > 0
    assert "failed" not in fits.verdict
    assert "largest step" in too_long.not_measured


def test_the_fixed_point_is_used_only_if_a_run_gets_there():
    task = quadratic(UNEQUAL)
    found = find_fixed_point(rounds_of(survey.momentum), 1, task, 1000)
    assert found.state.ravel() == pytest.approx([task.optimum[0], 0])
    assert find_fixed_point(rounds_of(partial(survey.momentum, beta=1)), 1, task, 1000) is None
    assert find_fixed_point(rounds_of(survey.sgd, LR / 1000), 0, task, 1000) is None


@pytest.mark.slow
def test_a_floor_that_runs_from_the_start_do_not_reach_is_not_reported(monkeypatch):
    def stuck(worker, state, lr):
        state.offset += 1e-30 * state.x  # all but conserved
        state.x -= lr * (worker.mean(worker.grad(state.x)) + state.offset)

    expected = analysed(stuck, workers=1).noise_floor
    monkeypatch.setattr(analysis, "find_fixed_point", lambda *_: FixedPoint(np.ones((2, 1, 8)), 99))
    assert analysed(stuck, workers=1).noise_floor == pytest.approx(expected, rel=0.01)


def test_progress_overwrites_one_line_in_a_notebook(monkeypatch):
    stream = io.StringIO()
    stream.pub_thread = None
    monkeypatch.setattr("sys.stdout", stream)
    with status.Status("mine") as show:
        show("noise floor")
    first, erased = stream.getvalue().strip("\r").split("\r")
    assert first.endswith("mine: noise floor")
    assert erased == " " * len(first)
