"""`mpiddl.predict` agrees with scripts that were written apart from it, and rejects broken ones."""

import math
from functools import cache
from unittest.mock import Mock

import numpy as np
import pytest

import mpiddl
from bench.experiment.batches import Batches
from bench.experiment.description import CHOICES, SHARDINGS
from bench.harness.variants import NAMED_VARIANTS, parse_spec
from bench.inputs.datasets import from_arrays
from mpiddl.problems import sharding
from mpiddl.system import extras
from tests.bench.experiment.scripts import (
    DATA,
    DESCRIPTION,
    FEATURES,
    LABELS,
    LOGGED_STEPS,
    LR,
    PERIOD,
    WORKERS,
    runs,
    train,
)

pytestmark = pytest.mark.slow

UNEQUAL = [*map(list, np.split(np.argsort(LABELS, kind="stable").tolist(), [6, 14, 30]))]


def predict(variant=f"local:{PERIOD}", omit=(), **changes):
    options = {name: value for name, value in (DESCRIPTION | changes).items() if name not in omit}
    return mpiddl.predict(variant, DATA, **options)


described = cache(predict)


def test_correct_runs_hold():
    verdicts = [described().check(LOGGED_STEPS, train(seed)).verdict for seed in range(50)]
    assert verdicts.count("HOLDS") >= 49
    assert described().check(LOGGED_STEPS, runs(50)).verdict == "HOLDS"


@pytest.mark.parametrize(
    ("name", "value"),
    [
        *(("sharding", value) for value in SHARDINGS),
        *((name, value) for name in ("bias", "sampling", "logged") for value in CHOICES[name]),
        ("features", "standardised"),
        ("ridge", 0),
        ("start", 0.5),
        ("averaged", True),
    ],
)
def test_the_expected_curve_is_the_mean_of_a_scripts_runs(name, value):
    logs = runs(40, **{name: value})
    prediction = predict(**{name: value})
    assert prediction.check(LOGGED_STEPS, logs[:5]).verdict != "FAILS"
    if name != "averaged":
        error = logs.mean(axis=0) - prediction.curve(LOGGED_STEPS)["loss"]
        assert (np.abs(error) <= 4.5 * logs.std(axis=0) * math.sqrt(1 / 40 + 1 / 48) + 1e-12).all()


@pytest.mark.parametrize("logged", ["mean", "rank0", "shards"])
@pytest.mark.parametrize("weighting", CHOICES["weighting"])
def test_without_randomness_the_curve_is_exactly_the_scripts(weighting, logged):
    options = {"batch": "full", "sharding": UNEQUAL, "start": np.arange(6) / 10, "bias": "free"}
    options |= {"weighting": weighting, "logged": logged if weighting != "average" else "mean"}
    prediction = predict(omit=["sampling"], **options)
    log = train(**options)
    assert prediction.curve(LOGGED_STEPS)["loss"] == pytest.approx(log, rel=1e-10)
    assert prediction.check(LOGGED_STEPS, log).verdict == "HOLDS"
    assert prediction.check(LOGGED_STEPS, train(**options, lr=1.5 * LR)).verdict == "FAILS"


@pytest.mark.parametrize("name", ["breast_cancer", "logistic_nonconvex", "diabetes", "digits"])
def test_a_built_in_problem_has_the_librarys_curve_and_minimum(name):
    variant = "local:2 / gossip:ring / momentum:0.05@decay:4"
    problem = mpiddl.problem(name, workers=3)
    shards = [*map(list, np.array_split(range(problem.train_size), 3))]
    problem = mpiddl.problem(name, workers=3, sharding=shards, batch=None)
    curve = mpiddl.simulate(mpiddl.Run(mpiddl.Variant.parse(variant), problem, 2, eval_every=1))[
        0
    ].curve

    prediction = mpiddl.predict(variant, name, workers=3, sharding=shards, batch="full")
    assert prediction.curve(curve["step"])["loss"] == pytest.approx(curve["loss"], rel=1e-9)
    if problem.constants.f_star is not None:
        assert prediction.f_star == pytest.approx(problem.constants.f_star, rel=1e-9)


@pytest.mark.parametrize("features", CHOICES["features"])
def test_least_squares_on_arrays_is_the_problem_of_the_bench(features):
    data = FEATURES, FEATURES @ np.arange(5) + 3 + LABELS
    problem = from_arrays(*data, "least_squares", features).problem(2, 0)
    prediction = mpiddl.predict("bsp", data, workers=2, loss="least_squares", features=features)
    assert prediction.f_star == pytest.approx(problem.constants.f_star, rel=1e-9)


@pytest.mark.parametrize(("targets", "start"), [("signs", 0.5), ("raw", (LABELS / 2).mean())])
def test_targets_can_stay_unscaled(targets, start):
    prediction = predict(loss="least_squares", features="standardised", targets=targets)
    assert prediction.curve([0])["loss"] == pytest.approx([start])


@pytest.mark.parametrize("name", NAMED_VARIANTS)
def test_every_named_variant_is_predicted(name):
    prediction = predict(name, lr=None if parse_spec(name).has_optimizer else 0.1)
    curve = prediction.curve([0, 16])
    assert curve["low"][1] < curve["loss"][1] < curve["loss"][0]


@pytest.mark.parametrize("sampling", ["distinct", "epochs", "epochs_keep_last"])
def test_batches_have_the_rows_that_their_sampling_names(sampling):
    split = sharding.given(13, 2, [[*range(10)], [10, 11, 12]])
    batches = Batches([split], 4, sampling, np.random.default_rng(0))
    drawn = [batches.draw(np.arange(2), np.array([step, step])) for step in range(3)]
    large, small = ([rows[i, 0][shares[i, 0] > 0] for rows, shares in drawn] for i in range(2))
    assert all(sorted(rows) == [10, 11, 12] for rows in small)
    assert [len({*rows}) for rows in large] == [4, 4, 2 if sampling == "epochs_keep_last" else 4]
    if sampling != "distinct":
        assert len({*large[0], *large[1]}) == 8
    if sampling == "epochs_keep_last":
        assert sorted(np.concatenate(large)) == [*range(10)]


def test_a_large_distinct_batch_takes_one_draw_for_each_shard():
    split = sharding.given(500, 2, [[*range(400)], [*range(400, 500)]])
    rng = Mock(wraps=np.random.default_rng(0))
    rows, shares = Batches([split], 200, "distinct", rng).draw(np.arange(2), np.zeros(2, int))
    assert len(rng.method_calls) == 2
    assert len({*rows[0, 0]}) == 200
    assert rows[0, 0].mean() == pytest.approx(200, abs=20)
    assert sorted(rows[1, 0][shares[1, 0] > 0]) == [*range(400, 500)]


@pytest.mark.parametrize(("factor", "words"), [(1 / WORKERS, "divided by 4"), (WORKERS, "times 4")])
def test_a_wrong_step_size_fails_and_is_named(factor, words):
    result = described().check(LOGGED_STEPS, runs(lr=factor * LR))
    assert result.verdict == "FAILS"
    assert words in result.hint
    assert predict(lr=factor * LR).check(LOGGED_STEPS, runs(lr=factor * LR)).verdict == "HOLDS"


def test_another_bug_fails_without_a_hint():
    logs = runs(10, bug="all read shard 0")
    assert described().check(LOGGED_STEPS, logs).verdict == "FAILS"
    assert not any(described().check(LOGGED_STEPS, log).hint for log in logs)


@pytest.mark.parametrize(
    ("changes", "named"),
    [
        ({"features": "raw"}, "--features raw"),
        ({"bias": "none"}, "--bias none"),
        ({"logged": "batches"}, "--logged batches"),
        ({"bias": "none", "features": "raw", "ridge": 0.1}, "--ridge 0.1"),
        ({"bias": "none", "features": "raw"}, "--bias none"),
    ],
)
def test_an_omitted_option_that_explains_a_miss_is_named(changes, named):
    result = predict(omit=changes).check(LOGGED_STEPS, train(1, **changes))
    assert result.verdict == "UNDECIDED"
    assert named in result.reason


def test_a_given_option_excuses_nothing():
    assert described().check(LOGGED_STEPS, runs(bias="none")).verdict == "FAILS"


def test_holds_says_whether_the_communication_was_tested():
    blind = described(lr=0.02).check(LOGGED_STEPS, runs(bug="no averaging", lr=0.02))
    assert blind.verdict == "HOLDS"
    assert "sorted" in blind.notes[-1]

    prediction = predict(sharding="sorted")
    sharp = prediction.check(LOGGED_STEPS, runs(sharding="sorted"))
    assert (sharp.verdict, sharp.notes) == ("HOLDS", ())
    broken = runs(sharding="sorted", bug="no averaging")
    assert prediction.check(LOGGED_STEPS, broken).verdict == "FAILS"


def test_harmless_freedoms_need_no_option():
    check = described().check
    assert "without" in check(LOGGED_STEPS, runs(20, has_penalty=False)).reading
    assert check(LOGGED_STEPS, runs(has_penalty=False)).verdict == "HOLDS"
    assert check(LOGGED_STEPS, runs().round(2)).verdict == "HOLDS"
    after_update = check(np.arange(32), runs()[:, 1:], steps_per_count=PERIOD)
    assert after_update.verdict == "HOLDS"
    assert "t + 2" in after_update.reading


def test_a_band_that_hides_the_step_size_decides_nothing():
    result = predict(logged="rank0_batch").check(
        LOGGED_STEPS[-5:], train(logged="rank0_batch")[-5:]
    )
    assert result.verdict == "UNDECIDED"
    assert "half and twice" in result.reason


def test_a_summed_loss_and_a_short_log_are_undecided():
    assert "starts at" in described().check(LOGGED_STEPS, 90 * train()).reason
    assert described().check(LOGGED_STEPS[:4], train()[:4]).verdict == "UNDECIDED"


def test_divergence_fails_unless_it_is_predicted():
    log = train()
    log[-2] = math.nan
    result = described().check(LOGGED_STEPS, log)
    assert result.verdict == "FAILS"
    assert result.plot().axes
    result = predict(loss="least_squares", lr=5).check(LOGGED_STEPS, log)
    assert result.verdict == "UNDECIDED"
    assert result.plot().axes


def test_an_asynchronous_run_holds_and_its_miss_is_undecided():
    def log(lr):
        problem = from_arrays(*DATA, scaling="raw").problem(WORKERS, 0, sharding="iid", batch=4)
        variant = mpiddl.Variant.parse(f"asp / ps:servers=1 / sgd:{lr}")
        times = mpiddl.stragglers.parse("lognormal:1e-3,sigma=1", 0)
        run = mpiddl.Run(variant, problem, 24, eval_every=2, compute_seconds=times)
        curve = mpiddl.simulate(run)[0].curve
        return curve["step"], curve["loss"]

    prediction = predict("asp / ps:servers=1")
    assert prediction.check(*log(LR)).verdict == "HOLDS"
    missed = prediction.check(*log(LR / 8))
    assert missed.verdict == "UNDECIDED"
    assert "timing" in missed.reason


def test_the_cost_is_that_of_tuned_runs():
    prediction = predict(omit=["lr"], sharding="sorted")
    cost = prediction.cost(0.03)

    def steps(lr):
        gaps = runs(60, lr=lr, sharding="sorted").mean(axis=0) - prediction.f_star
        after = np.argmax(gaps <= 0.03)
        pair = [after, after - 1]
        return np.interp(math.log(0.03), np.log(gaps[pair]), LOGGED_STEPS[pair]) if after else 99

    assert steps(cost.lr) == pytest.approx(cost.steps, rel=0.15)
    assert min(steps(cost.lr / 2), steps(2 * cost.lr)) > cost.steps
    assert cost.interval[0] < cost.steps < cost.interval[1]

    problem = from_arrays(*DATA).problem(WORKERS, 0)
    run = mpiddl.Run(mpiddl.Variant.parse("local:2 / sgd:0.1"), problem, 1)
    assert cost.bytes == pytest.approx(cost.steps / 2 * mpiddl.simulate(run)[0].curve["bytes"][-1])
    assert prediction.cost(1e-6, steps=8).steps == math.inf


@pytest.mark.parametrize(
    ("changes", "word"),
    [
        ({"workers": 0}, "workers"),
        ({"workers": 91}, "row"),
        ({"workers": 10**9}, "limit"),
        ({"lr": math.nan}, "finite"),
        ({"variant": "bsp / sgd:0.1"}, "step size"),
        ({"batch": 2.5}, "batch"),
        ({"batch": "full"}, "sampling"),
        ({"ridge": -1}, "ridge"),
        ({"penalty": "none"}, "ridge"),
        ({"bias": "yes"}, "bias"),
        ({"targets": "signs"}, "least squares"),
        ({"start": [1, 2]}, "parameters"),
        ({"start": math.inf}, "start"),
        ({"sharding": "random"}, "sharding"),
        ({"sharding": [[0], [1], [2], [3]]}, "miss"),
        ({"variant": "ssp:1 / allreduce / ef+topk:free"}, "density"),
        ({"variant": "bsp / gossip:ring", "weighting": "average"}, "average"),
    ],
)
def test_a_bad_description_is_refused(changes, word):
    with pytest.raises(mpiddl.ConfigurationError, match=word):
        predict(**changes)


@pytest.mark.parametrize(
    ("call", "word"),
    [
        (lambda: mpiddl.predict("bsp", "digits_mlp", workers=2), "linear"),
        (lambda: predict(omit=["lr"]).curve([1]), "step size"),
        (lambda: described().curve([2, 1]), "ascending"),
        (lambda: described().curve([0.5]), "whole"),
        (lambda: described().curve([10**9]), "limit"),
        (lambda: predict(batch=4096).curve([20_000]), "limit"),
        (lambda: predict(batch=4096).cost(0.1, 20_000), "limit"),
        (lambda: described().check([0, 1], [1, 2, 3]), "shape"),
        (lambda: described().cost(0), "epsilon"),
    ],
)
def test_a_bad_question_is_refused(call, word):
    with pytest.raises(mpiddl.ConfigurationError, match=word):
        call()


def test_it_needs_no_extras(monkeypatch):
    monkeypatch.setattr(extras, "are_installed", lambda: False)
    assert mpiddl.__getattr__("predict")("bsp", workers=2).f_star > 0


def test_rounds_that_the_script_ends_are_refused():
    with pytest.raises(mpiddl.ConfigurationError, match="local:manual"):
        predict("local:manual")
