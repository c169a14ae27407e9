"""`mpiddl.analyse_rule` gives true verdicts, and `mpiddl.compare_curves` a variant's curves."""

import pickle
import re
from dataclasses import replace
from functools import partial
from math import isnan

import numpy as np
import pandas as pd
import pytest

import mpiddl
from bench.inputs.datasets import from_arrays
from bench.predictions import study
from mpiddl.rules import survey
from mpiddl_extras.rules.analysis import stability
from mpiddl_extras.rules.analysis.closure import Closure
from mpiddl_extras.rules.formulas.result import Formulas
from mpiddl_extras.rules.runs import analysis
from mpiddl_extras.rules.runs.judging import Property, judge
from mpiddl_extras.rules.runs.loading import Graphs, make_rule
from mpiddl_extras.rules.runs.result import analyse
from mpiddl_extras.rules.runs.setting import Setting
from mpiddl_extras.rules.runs.training import train
from tests.mpiddl_extras.rules.runs.small_analysis import DATA, FEATURES, analysed

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("ample_budget")]

DERIVE = analysis.derive


@pytest.fixture(autouse=True)
def short_runs_without_formulas(monkeypatch):
    """These data are well conditioned, and the runs must be right without the formulas."""
    monkeypatch.setattr(analysis, "HORIZON", 4096)
    monkeypatch.setattr(analysis, "EQUAL_ROUNDS_HORIZON", 4096)
    monkeypatch.setattr(analysis, "derive", lambda *_: Formulas(reason="not derived"))


def shorten_runs_to_the_floor(monkeypatch):
    """For a test that asks nothing about the floor, which takes long to measure without a trace."""
    monkeypatch.setattr(analysis, "HORIZON", 256)
    monkeypatch.setattr(analysis, "MIN_HORIZON", 256)


def sgd_at(step_size):
    return lambda worker, state, lr: survey.sgd(worker, state, step_size(worker, lr))


def misspelt(worker, state, lr):
    state.velocity = 0.5 * state.velocty + worker.mean(worker.grad(state.x))
    state.x -= lr * state.velocity


def textbook_d2(worker, state, lr):
    gradient = worker.grad(state.x)
    y = 2 * state.x - state.previous - lr * (gradient - state.gradient)
    state.previous = state.x
    state.gradient = gradient
    state.x = worker.mix(y)


def initialized_d2(worker, state, lr):
    if not hasattr(state, "previous"):
        state.previous = state.x
    textbook_d2(worker, state, lr)


def weight_decay(worker, state, lr):
    state.m = 0.5 * state.m + worker.mean(worker.grad(state.x)) + 0.5 * state.x
    state.x -= lr * state.m


def two_faced(worker, state, lr):
    is_real = isinstance(state.x, np.ndarray) and worker.round > 4
    survey.sgd(worker, state, 1.0001 * lr if is_real else lr)


def sign_descent(worker, state, lr):
    state.x -= lr / 4 * np.sign(worker.mean(worker.grad(state.x)))


def rand_k(worker, state, lr):
    state.x -= lr * worker.mean(worker.compress(worker.grad(state.x), "randk:0.5"))


def two_clients(worker, state, lr):
    (gradient,) = worker.sample(2, worker.grad(state.x))
    state.x -= lr / 2 * worker.sum(gradient)


STABLE = r"stable near the optimum up to step size [\d.]+"
FALLS = "the noise floor falls as 1 / n"
MOSTLY_BIAS = "the noise falls as 1 / n, but most of the floor is bias"
GOOD = f"{STABLE}; no bias; {FALLS}"
VERDICTS = {
    "scaffold": (partial(survey.scaffold, period=2), GOOD),
    "local": (partial(survey.local_sgd, period=2), f"{STABLE}; biased by [^;]*; {FALLS}"),
    "root": (sgd_at(lambda worker, lr: lr * worker.n**0.5), ".*does NOT fall as 1 / n"),
    "square": (sgd_at(lambda worker, lr: 4 * lr / worker.n), ".*falls faster than 1 / n"),
    "sampled": (two_clients, f"{STABLE}; BIASED .*does NOT fall as 1 / n"),
    "rand-k": (rand_k, f"{STABLE}; BIASED by [^;]*; {FALLS}"),
    "slow": (sgd_at(lambda _, lr: 1e-9 * lr), ".* every step size that was tried.* not known.*"),
    "own step": (sgd_at(lambda *_: 0.05), f"the rule does not use lr; no bias; {FALLS}"),
    "decreasing": (sgd_at(lambda worker, lr: lr / (1 + worker.round)), ".*bias is not known.*"),
    "rank": (
        sgd_at(lambda worker, lr: lr + 0 * worker.rank),
        rf"{GOOD}; measured only: `.*worker.rank.*` in line \d+ depends on the rank",
    ),
    "misspelt": (misspelt, f"state.velocty is read but NEVER WRITTEN, so it stays zero; {GOOD}"),
    "textbook": (textbook_d2, f"{GOOD}; right ONLY from x = 0: .*state.previous.*"),
    "initialized": (initialized_d2, GOOD),
    "weight decay": (weight_decay, f"{STABLE}; BIASED by [^;]*; {MOSTLY_BIAS}"),
    "two-faced": (two_faced, ".*measured only: the rule's trace differs from its run in round 5"),
    "signs": (sign_descent, "no largest step size.*oscillates.*NOT fall.*is not linear"),
}


@pytest.mark.parametrize("name", VERDICTS)
def test_the_verdict_is_true(name, monkeypatch):
    function, pattern = VERDICTS[name]
    if function is two_faced:
        shorten_runs_to_the_floor(monkeypatch)
    result = analysed(function)
    assert re.fullmatch(pattern, result.verdict)
    assert not result.failed
    assert np.isnan(result.curve["predicted_gap"]).all() == ("measured only" in result.verdict)


def test_an_offset_that_exact_gradients_lack_is_not_called_bias(monkeypatch):
    monkeypatch.setattr(
        "mpiddl_extras.rules.runs.result.judge",
        lambda evidence: replace(judge(evidence), offset_dominates=True),
    )
    assert re.search("no bias; .* an offset that the noise causes$", analysed(survey.sgd).verdict)


@pytest.mark.parametrize(
    ("share", "pattern"),
    [
        (6e-4, "biased by [^;]*, only 0.06 % of the floor; .* an offset that the noise causes$"),
        (0.2, "BIASED by [^;,]*; .* is an offset$"),
        (0.8, "BIASED by [^;,]*; .* is bias$"),
    ],
)
def test_a_bias_is_worded_by_its_share_of_the_floor(monkeypatch, share, pattern):
    def with_share(evidence):
        judgement = judge(evidence)
        floor = Property(measured=judgement.bias.value / share)
        properties = judgement.properties | {"noise_floor": floor}
        return replace(judgement, properties=properties, offset_dominates=True)

    monkeypatch.setattr("mpiddl_extras.rules.runs.result.judge", with_share)
    assert re.search(pattern, analysed(weight_decay).verdict)


def test_a_late_schedule_is_followed():
    late = analysed(sgd_at(lambda worker, lr: lr if worker.round < 400 else lr / 3))
    assert isnan(late.properties["noise_floor"].predicted)
    assert late.noise_floor == pytest.approx(analysed(survey.sgd, lr=0.05 / 3).noise_floor, 0.15)


def test_one_worker_gets_no_verdict_on_bias_or_speed_up():
    result = analysed(survey.local_sgd, workers=1)
    assert re.fullmatch(f"{STABLE}; one worker shows neither [^;]*", result.verdict)
    assert np.isnan([result.bias, result.speedup]).all()


@pytest.mark.parametrize("limit", ["MAX_STATE", "MAX_DATA"])
def test_size_costs_the_prediction_but_not_the_answer(monkeypatch, limit):
    predicted = analysed(survey.gradient_tracking)
    monkeypatch.setattr(analysis, limit, {"MAX_STATE": 95, "MAX_DATA": 600}[limit])
    monkeypatch.setattr(analysis, "Closure", None)
    measured = analysed(survey.gradient_tracking)
    assert re.fullmatch(f"{GOOD}; measured only: .* a prediction takes .*", measured.verdict)
    for name, found in predicted.properties.items():
        assert getattr(measured, name) == pytest.approx(found.predicted, rel=0.15)


@pytest.mark.parametrize("function", [survey.sgd, two_clients, sign_descent, VERDICTS["rank"][0]])
def test_a_large_step_size_fails(function, monkeypatch):
    shorten_runs_to_the_floor(monkeypatch)
    result = analysed(function, lr=5)
    assert result.failed
    assert result.verdict.startswith("UNSTABLE at step size 5")
    assert "<img" in result._repr_html_()


def test_a_rule_whose_noise_grows_without_bound_fails():
    result = analysed(partial(survey.momentum, beta=1), lr=0.005)
    assert result.max_step_size > result.step_size
    assert result.failed
    assert "stable near the optimum and without noise" in result.verdict


def test_a_wrong_mpi_run_fails(monkeypatch):
    shorten_runs_to_the_floor(monkeypatch)
    setting = Setting(from_arrays(*DATA, "least_squares").problem(2, 0), 0.1, 8)
    rule = make_rule("sgd", survey.sgd, setting, Graphs(""), "")
    training = train(rule, setting)
    wrong = replace(training, models=training.models * (1 + 1e-6), under_mpi=True)
    result = analyse(rule, setting, wrong, None)
    assert result.failed
    assert "the MPI run DIFFERS" in result.verdict


def test_runs_do_not_confirm_wrong_predictions(monkeypatch):
    advance = Closure.advance
    monkeypatch.setattr(Closure, "advance", lambda *arguments: 1.5 * advance(*arguments))
    monkeypatch.setattr(stability, "hessians_at_optimum", lambda _: np.tile(np.eye(8), (4, 1, 1)))
    verdict = analysed(survey.local_sgd).verdict
    for key in ("largest step", "bias", "noise floor"):
        assert f"runs do not confirm the predicted {key}" in verdict
    assert "curve cannot be trusted" in verdict


def test_formulas_decide_what_runs_cannot_and_runs_can_contradict_them(monkeypatch):
    monkeypatch.setattr(analysis, "derive", DERIVE)
    assert f"; no bias; {FALLS}" in analysed(survey.sgd, lr=1e-10).verdict
    assert "BIASED according to the formulas" in analysed(survey.local_sgd, lr=1e-10).verdict
    assert "CONTRADICT" not in analysed(survey.local_sgd).verdict
    for function, is_biased in (survey.local_sgd, False), (survey.sgd, True):
        wrong = Formulas(is_biased=is_biased, floor_exponent=0)
        monkeypatch.setattr(analysis, "derive", lambda *_, wrong=wrong: wrong)
        assert analysed(function).verdict.count("CONTRADICT") == 2


def test_on_a_network_a_rule_stands_beside_bsp_and_a_wrong_start_is_named():
    on_network = partial(mpiddl.analyse_rule, problem="digits_mlp", steps=16, lr=0.3)
    textbook = on_network(textbook_d2)
    initialized = on_network(initialized_d2)
    assert (textbook.failed, initialized.failed) == (True, False)
    assert "ONLY from x = 0" in textbook.verdict
    assert "ONLY" not in initialized.verdict
    problem = mpiddl.problem("digits_mlp", 4, sharding="sorted")
    run = mpiddl.Run("bsp / allreduce:ring / identity / whole / sgd:0.3", problem, 16, 1)
    library = mpiddl.simulate(run)[0].curve
    for column, values in initialized.baseline.items():
        assert values == pytest.approx(library[column], rel=1e-5)
    assert len(initialized.plot().axes) == 4


def test_a_rule_trains_a_torch_problem_as_the_library_does():
    torch = pytest.importorskip("torch")
    nn = torch.nn
    samples = torch.tensor(FEATURES).float(), torch.tensor(DATA[1] > 0).long()
    loader = torch.utils.data.DataLoader(torch.utils.data.TensorDataset(*samples), batch_size=8)
    module = nn.Sequential(nn.Linear(8, 6), nn.BatchNorm1d(6), nn.Dropout(), nn.Linear(6, 2))
    problem = mpiddl.pytorch.TorchProblem(module, nn.CrossEntropyLoss(), loader, 3, held_out=loader)
    result = mpiddl.analyse_rule(survey.local_sgd, problem, steps=32)
    run = mpiddl.Run("local:8 / allreduce / identity / whole / sgd:0.1", problem, 4, 1)
    assert result.curve["loss"] == pytest.approx(mpiddl.simulate(run)[0].curve["loss"], rel=1e-5)
    assert "accuracy" in result.verdict


def test_a_result_is_a_plain_value_whose_text_stays_text():
    result = pickle.loads(pickle.dumps(replace(analysed(survey.sgd), rule="<script>")))
    table = pd.DataFrame(result.curve)
    assert table.predicted_gap.values == pytest.approx(table.measured_gap.values, rel=0.15)
    assert "&lt;script&gt;" in result._repr_html_()
    assert result.plot()._repr_png_().startswith(b"\x89PNG")


def test_a_curve_is_a_dict_of_its_columns():
    run = mpiddl.Run("bsp", mpiddl.problem("breast_cancer", 2, sharding="iid"), 4)
    curve = mpiddl.simulate(run)[0].curve
    assert ["loss" in curve, "round" in curve, "cost" in curve] == [True, True, False]
    for table in dict(curve), pd.DataFrame(curve), pickle.loads(pickle.dumps(curve)):
        assert list(table) == list(curve.as_dict())
        assert list(table["loss"]) == curve.as_dict()["loss"]
    assert curve == replace(curve) != replace(curve, rows=curve.rows[1:])


@pytest.mark.parametrize("variant", ["local-4", "asp", "bsp / gossip:ring", "ps-2-qsgd"])
def test_a_variants_curves_agree_unless_the_prediction_is_wrong(monkeypatch, variant):
    compare = partial(mpiddl.compare_curves, variant, DATA, loss="least_squares", steps=16, lr=0.03)
    result = compare()
    assert (result.curve_confirmed, result.workers, result.curve["step"][-1]) == (True, 4, 16)
    assert "confirms" in result._repr_html_()
    expected_loss = study.expected_loss
    monkeypatch.setattr(study, "expected_loss", lambda *arguments: 1.1 * expected_loss(*arguments))
    assert "does NOT confirm" in compare().verdict


def test_a_variant_without_a_prediction_is_measured():
    result = mpiddl.compare_curves("adam", steps=8)
    assert result.verdict.startswith("measured only: ")
    assert result.curve["measured_gap"][-1] < result.curve["measured_gap"][0]


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"workers": 0}, "at least 1"),
        ({"lr": -1}, "above 0"),
        ({"lr": 1, "step_size": 1}, "only one"),
        ({"sharding": "sortd"}, "sorted"),
        ({"problem": "breast_cancr"}, "breast_cancer"),
        ({"loss": "softmax"}, "leave them out"),
        ({"problem": FEATURES}, r"\(features, labels\)"),
        ({"problem": (FEATURES.T, DATA[1])}, r"\(8, 80\)"),
        ({"problem": DATA}, "needs 2 label values"),
        ({"problem": (FEATURES * np.nan, DATA[1] > 0)}, "missing"),
        ({"problem": (np.ma.masked_less(FEATURES, -2), DATA[1] > 0)}, "dense numbers"),
    ],
)
def test_both_calls_refuse_bad_arguments(options, message):
    for call, algorithm in (mpiddl.analyse_rule, survey.sgd), (mpiddl.compare_curves, "bsp"):
        with pytest.raises(mpiddl.ConfigurationError, match=message):
            call(algorithm, **options)
