"""The default run's bounds are tight on the worst quadratics, and subtle faults violate them."""

import json
from dataclasses import asdict, replace
from functools import cache, partial

import numpy as np
import pytest
from scipy.stats import chi2

from bench.run.report import write_report
from mpiddl.rules import survey
from mpiddl_extras.rules.commands.bounds import judging, runs
from mpiddl_extras.rules.commands.bounds.proving import predict
from mpiddl_extras.rules.commands.bounds.runs import errors_of_run, rule_of
from mpiddl_extras.rules.commands.bounds.setting import (
    CONTROLS,
    LONG_DELAYS,
    MPI_STEPS,
    PERIODS,
    STEPS,
)

OF_VERSION_0_6 = {
    "rule": "sgd",
    "verdict": "HOLDS",
    "problem": "breast_cancer",
    "ridge": 0.1,
    "workers": 4,
    "steps": 256,
    "step_size": 0.1,
    "isolated": 0.484,
    "measured": 0.00346,
    "proved": 0.074,
    "catalogue": 0.221,
    "theorem": "bsp-sc-const",
    "reason": "",
}


def without_averaging(worker, state, lr):
    state.x -= lr * worker.grad(state.x)


def short_steps(worker, state, lr, share=0.99):
    survey.local_sgd(worker, state, share * lr, period=4)


def unequal_weights(worker, state, lr):
    y = state.x
    for _ in range(4):
        y = y - lr * worker.grad(y)
    state.x = worker.mean(y * (0.85 if worker.rank == 3 else 1.05))


@cache
def prediction_of(name):
    return predict(rule_of(name))


def judge(name, function=None, prediction=None):
    rule = rule_of(name)
    prediction = prediction or prediction_of(name)
    running = replace(rule, function=function or rule.function)
    errors = errors_of_run(running, prediction.blocks, seed=1, delays=prediction.delays)
    return judging.judge_bound(name, prediction, errors)


@pytest.fixture(scope="module")
def local_sgd():
    return judge("local_sgd")


def test_a_run_attains_the_worst_case_and_the_controls_are_caught(local_sgd):
    assert local_sgd.verdict == "HOLDS"
    assert local_sgd.controls == dict.fromkeys({*CONTROLS} - {LONG_DELAYS}, True)
    rate, noise_floor, bias, nonconvex = local_sgd.terms.values()
    assert 1 - rate.measured == pytest.approx(1 - rate.proved, rel=0.02)
    assert noise_floor.measured == pytest.approx(noise_floor.attained, rel=0.1)
    assert noise_floor.measured < noise_floor.proved < 1.5 * noise_floor.measured
    assert bias.measured == pytest.approx(bias.attained, rel=0.01)
    assert nonconvex.measured < nonconvex.proved < 1.3 * nonconvex.measured
    run, bound = local_sgd.series[0].lines
    assert (np.divide(bound.y, run.y) < 1.4).all()


@pytest.mark.slow
@pytest.mark.parametrize(("function", "term"), [(short_steps, "rate"), (unequal_weights, "bias")])
def test_a_faulty_run_violates_its_term(function, term):
    record = judge("local_sgd", function)
    assert record.verdict == "FAILS"
    assert judging.VIOLATIONS[term] in record.reason


@pytest.mark.slow
def test_stale_sgd_attains_its_worst_case_and_only_delays_beyond_the_limit_fail():
    record = judge("stale_sgd")
    assert record.verdict == "HOLDS"
    assert record.controls == dict.fromkeys(CONTROLS, True)
    rate, noise_floor, *_ = record.terms.values()
    assert rate.measured == pytest.approx(rate.attained, rel=1e-9)
    assert noise_floor.measured == pytest.approx(noise_floor.attained, rel=0.1)

    allowed = replace(prediction_of("stale_sgd"), delays={LONG_DELAYS: (2,)})
    assert not judge("stale_sgd", prediction=allowed).controls[LONG_DELAYS]


@pytest.mark.slow
@pytest.mark.parametrize(("share", "verdict"), [(1, "HOLDS"), (1 - 1e-6, "FAILS")])
def test_mpi_must_repeat_the_first_steps(share, verdict):
    rule = rule_of("local_sgd")
    prediction = prediction_of("local_sgd")
    errors = errors_of_run(rule, prediction.blocks, seed=1)
    repeated = replace(rule, function=partial(short_steps, share=share))
    first = errors_of_run(repeated, prediction.blocks, seed=1, steps=MPI_STEPS)
    assert judging.judge_bound("local_sgd", prediction, errors, first).verdict == verdict


def test_a_run_above_the_nonconvex_bound_fails():
    assert (
        judging.VIOLATIONS["nonconvex"]
        in judge("local_sgd", partial(short_steps, share=0.75)).reason
    )


@pytest.mark.slow
def test_a_bias_of_0_allows_for_rounding():
    prediction = prediction_of("sgd")
    assert not judging.violates("bias", np.full(STEPS + 1, 1e-30), prediction)
    assert judging.violates("bias", np.full(STEPS + 1, 1e-6), prediction)


def test_workers_that_draw_the_same_noise_fail(monkeypatch):
    monkeypatch.setattr(runs, "random_stream", lambda seed, *_: np.random.default_rng(seed))
    assert judge("local_sgd").reason == judging.VIOLATIONS["noise_floor"]


@pytest.mark.slow
def test_a_rule_without_averaging_fails_even_against_its_own_bound():
    prediction = predict(replace(rule_of("sgd"), function=without_averaging))
    record = judge("sgd", without_averaging, prediction)
    assert record.measured == pytest.approx(record.isolated, rel=0.01)
    assert record.reason == "the run does not halve the error of workers that never communicate"


@pytest.mark.slow
def test_no_proof_is_undecided_and_a_run_that_is_not_a_number_fails():
    prediction = prediction_of("local_sgd")
    unproved = replace(prediction, proved={}, bounds=(), reason="no proof")
    assert judge("local_sgd", prediction=unproved).verdict == "UNDECIDED"
    errors = dict.fromkeys(prediction.blocks, np.full(runs.rounds_of("local_sgd") + 1, np.nan))
    errors = {name: run[1:] if "nonconvex" in name else run for name, run in errors.items()}
    assert judging.judge_bound("local_sgd", prediction, errors).verdict == "FAILS"


def test_the_allowed_excess_keeps_the_chance_of_a_false_alarm():
    parameters = 2048
    excess = judging.allowed_excess(parameters)
    chance = chi2.sf(parameters * (1 + excess), parameters) * STEPS * len(PERIODS)
    assert judging.FALSE_ALARM / 100 < chance < judging.FALSE_ALARM


def report_of(records, folder):
    (folder / "machine.json").write_text("{}")
    for name in ("table", "curves", "verdicts"):
        (folder / f"{name}.json").write_text("[]")
    (folder / "bounds.json").write_text(json.dumps(records))
    return write_report(folder).read_text("utf-8")


@pytest.mark.slow
def test_the_report_draws_the_bound_and_shows_missing_numbers(local_sgd, tmp_path):
    failed = asdict(local_sgd) | {"rule": "<b>", "verdict": "FAILS", "terms": {"rate": {}}}
    page = report_of([asdict(local_sgd), failed], tmp_path)
    for text in ("0.92275", "proved bound</span>", "&lt;b&gt;", "2 bounds", "2 of 2 rules"):
        assert text in page


def test_the_report_opens_the_table_of_version_0_6(tmp_path):
    page = report_of([OF_VERSION_0_6], tmp_path)
    for text in ("ridge 0.1", "0.00346", "0.074", "bsp-sc-const", "0.484"):
        assert text in page
