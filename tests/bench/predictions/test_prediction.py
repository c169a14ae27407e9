"""The predicted curve: right for every row, and on its own enough to reject a wrong algorithm."""

from dataclasses import replace
from functools import cache, partial
from types import SimpleNamespace

import numpy as np
import pytest

from bench.curves.rows import CheckedRow
from bench.harness.jobs import Outcome
from bench.harness.runner import simulate_job
from bench.harness.variants import parse_spec
from bench.inputs.dataset import Dataset
from bench.predictions.adapters import order_of
from bench.predictions.checks import Status
from bench.predictions.convergence import check_prediction, check_samples
from bench.predictions.planning import baseline, plan_row, table_step_size, variant_plan
from bench.predictions.study import (
    MonteCarloSampler,
    VariantStudy,
    add_prediction,
    run_study,
)
from bench.predictions.tables import LINEAR_ROWS, default_specs
from tests.bench.tables import table_of
from theory.curves.algorithm import Channel
from theory.curves.draws import Draws
from theory.curves.objective import LinearModel
from theory.curves.prediction import expected_loss, sampled_loss, unsupported_reason
from theory.curves.recursion import iterate

pytestmark = pytest.mark.slow

TRUE_GRADIENT = LinearModel.stochastic


def sampler_of(table, text):
    plan = plan_row(table, parse_spec(text), None)[0]
    if not plan.algorithm.asynchronous:
        return MonteCarloSampler(table, plan)
    job = table.job(plan.spec, plan.step_size)
    order = order_of(plan.algorithm, simulate_job(job).event_log, job.run.rounds)
    return MonteCarloSampler(table, plan, order)


@cache
def default_row(name):
    return sampler_of(table_of(ranks=32, steps=128), name)


def weighted(weights):
    return lambda self, x, i, *rest: TRUE_GRADIENT(self, x, i, *rest) * weights[i, None, None]


def only(workers):
    chosen = np.isin(np.arange(32), workers)
    return weighted(chosen / chosen.mean())


def noisier(self, x, *rest):
    mean = self.local_gradients(x)[0]
    return mean + 32**0.5 * (TRUE_GRADIENT(self, x, *rest) - mean)


def noiseless(self, x, *_):
    return self.gradient(x[:, 0])[:, None] + 0 * x  # all runs are equal


def frozen(self, *arguments):
    return TRUE_GRADIENT(self, *arguments) * (np.arange(self.d) >= 10)


TOP_K, ALONE = {"ratio": 0.1}, {"matrices": (np.eye(32),)}
ALTERED = {  # the row, and another gradient function or other fields of its algorithm
    "gradient descent": ("local-4", noiseless),
    "even workers": ("local-4", only(range(0, 32, 2))),
    "first half": ("local-4", only(range(16))),
    "4 of 32": ("local-4", only(range(4, 32, 8))),
    "last ignored": ("local-4", only(range(31))),
    "step halved": ("local-4", weighted(np.full(32, 0.5))),
    "step times 4": ("local-4", weighted(np.full(32, 4.0))),
    "variance times 32": ("local-4", noisier),
    "10 of 31 frozen": ("local-4", frozen),
    "H = 1": ("local-4", {"period": 1}),
    "H = 32": ("local-4", {"period": 32}),
    "H = 128": ("local-4", {"period": 128}),
    "delay 16": ("pipe-1", {"staleness": 16}),
    "ring never mixes": ("gossip-ring", ALONE),
    "local gossip never mixes": ("local-4-gossip", ALONE),
    "top-k without feedback": ("ps-2-ef-top-k", {"uplink": Channel("topk", TOP_K)}),
    "leaky feedback": ("ps-2-ef-top-k", {"uplink": Channel("topk", TOP_K, "ef", {"decay": 0.9})}),
    "sign without feedback": ("ps-2-ef-sign", {"uplink": Channel("sign")}),
    "bsp, even workers": ("bsp", only(range(0, 32, 2))),
    "bsp, variance times 32": ("bsp", noisier),
    "H = 8": ("local-4", {"period": 8}),
    "no delay": ("pipe-1", {"staleness": 0}),
    "no compression": ("rand-k", {"uplink": Channel()}),
    "half the elastic force": ("easgd-4", {"options": {"servers": 2, "beta": 0.45}}),
    "gradients overflow": ("bsp", weighted(np.full(32, 1e200))),
}


RUNS = 128  # of an altered recursion; fewer runs only reject less


@cache
def theory_of(sampler):
    """Return a row's prediction and its samples, which runs that confirm nothing call for."""
    no_gaps = np.zeros((2, len(sampler.eval_rounds)))
    study = VariantStudy(sampler.plan.step_size, None, no_gaps, 0, None, None)
    add_prediction(study, sampler)
    return study


def altered_sampler(right, change):
    """Return a row's sampler with another gradient function, or other fields of its algorithm."""
    algorithm = replace(right.plan.algorithm, **({} if callable(change) else change))
    sampler = MonteCarloSampler(right.table, replace(right.plan, algorithm=algorithm), right.order)
    if callable(change):
        model = right.objective
        gradients = partial(change, model)
        sampler.objective = SimpleNamespace(x0=model.x0, loss=model.loss, stochastic=gradients)
    return sampler


@np.errstate(all="ignore")
def judge(right, change):
    """Return the check of an altered recursion against the unaltered row's prediction."""
    theory = theory_of(right)
    altered = altered_sampler(right, change)

    # Compare them after the steps at which both have ended a round.
    steps = np.array(right.eval_rounds) * right.plan.algorithm.period
    rounds, remainders = np.divmod(steps, altered.plan.algorithm.period)
    shared = remainders == 0
    altered.eval_rounds = rounds[shared].tolist()

    study = replace(
        theory,
        gaps=altered.gaps([theory.step_size] * RUNS),
        prediction=theory.prediction[shared],
        sampled_gaps=theory.sampled_gaps[:, shared],
    )
    return check_prediction(study)


@pytest.mark.parametrize("name", dict(ALTERED.values()))
def test_theory_alone_accepts_the_unaltered_recursion(name):
    assert judge(default_row(name), {}).status is Status.PASSED


@pytest.mark.parametrize("case", ALTERED)
def test_theory_alone_rejects_an_altered_recursion(case):
    name, change = ALTERED[case]
    assert judge(default_row(name), change).status is Status.FAILED


UNCOMPRESSED = [one.name for one in default_specs(True, False) if not one.compressed]
OTHERS = [
    "post-local-4",
    "eager-3",
    "async-gossip",
    "ssp:2,period=4 / ps / identity / layerwise",
    "bsp / gossip:ring,order=cta / identity / whole",
    "bsp / allreduce / ef+topk:0.5 / whole",
    "ssp:2 / allreduce / sign / whole",
]


@pytest.mark.parametrize("text", [*UNCOMPRESSED, *OTHERS])
def test_without_noise_prediction_and_particles_equal_the_recursion(text):
    sampler = sampler_of(table_of("logistic", 6), text)
    full, algorithm = (
        sampler.objective,
        sampler.plan.algorithm.with_step_size(sampler.plan.step_size),
    )
    rows = [shard[0] for shard in full.shards]  # one row for each worker
    data = full.features[rows], full.targets[rows, 0], np.arange(full.n)[:, None]
    model = LinearModel("logistic", *data, 1, full.ridge, full.x0 + np.linspace(0, 1, full.d))
    problem = model, sampler.eval_rounds, sampler.order
    exact = model.loss(iterate(algorithm, model, Draws(1, 0), *problem[1:]).model[:, 0])
    assert not unsupported_reason(algorithm, model, sampler.order)
    assert sampled_loss(algorithm, *problem, 1)[0] == pytest.approx(exact, rel=1e-9)
    if algorithm.uplink.lossless:
        assert expected_loss(algorithm, *problem) == pytest.approx(exact, rel=1e-9)
    assert expected_loss(algorithm.with_step_size(0.1), *problem) != pytest.approx(exact, rel=1e-2)


@pytest.mark.parametrize("text", [*LINEAR_ROWS.split(), "ps-2-ef-sign"])
@pytest.mark.parametrize("loss", ["least_squares", "softmax"])
@pytest.mark.sampled
def test_every_row_is_predicted_for_every_loss(loss, text):
    sampler = sampler_of(table_of(loss, 6), text)
    result = VariantStudy(0.05, None, sampler.ensemble(0.05), 0, None, None)
    add_prediction(result, sampler)
    check = check_prediction(result)
    gaussian = check.status is Status.PASSED
    assert gaussian or ("top-k" in text and "trustworthy" in check.detail), check


@pytest.mark.parametrize(("data", "text"), [("skewed", "ps-2-top-k"), ("rare", "top-k")])
def test_far_from_gaussian_a_right_row_is_not_judged_and_a_wrong_one_fails(data, text):
    sampler = sampler_of(table_of(data, 5, steps=128), text)
    right = judge(sampler, {})
    assert (right.status, right.value > 0.2) == (Status.NOT_APPLICABLE, True)
    assert "trustworthy" in right.detail
    assert judge(sampler, {"uplink": Channel()}).status is Status.FAILED


def test_samples_decide_a_row_whose_gaussian_prediction_is_too_low():
    table = replace(table_of(ranks=32, steps=128), seed=41, _problems={}, _objectives={})
    plan = replace(variant_plan(table, parse_spec("easgd-4"), None), grid=(0.3,))
    study = run_study(table, plan)
    outcome = Outcome.of(table.job(plan.spec, study.step_size), study.simulation, None, None)
    row = CheckedRow(table, plan, "no theorem", study, outcome, None)
    assert "trustworthy" in row.checks["prediction"].detail
    assert (study.sampled_gaps.mean(axis=0) / study.prediction).max() > 1.06
    assert (row.verdict, row.record["evidence"]) == ("HOLDS", "samples")
    assert row.record["predicted_gap"] == pytest.approx(row.record["gap"], rel=0.02)
    too_high = replace(study, gaps=study.gaps * 1.08)
    assert check_samples(too_high).status is not Status.PASSED
    assert check_prediction(too_high).status is Status.FAILED


def test_one_huge_run_does_not_widen_the_band_enough_to_pass():
    sampler = default_row("bsp")
    gaps = sampler.gaps([0.3] * 64) * 2
    gaps[0] *= 1e6
    result = VariantStudy(0.3, None, gaps, 0, None, None)
    add_prediction(result, sampler)
    assert not result.outside_tolerance(gaps).any()
    assert check_prediction(result).status is Status.FAILED


def test_the_step_size_is_one_over_l_unless_the_data_needs_less():
    def relative(name, *texts):
        table = table_of(name, 5)
        step = table_step_size(table, map(parse_spec, texts))
        return step * table.objective().global_smoothness

    assert 0.9 < relative("logistic", "bsp", "rand-k") <= 1
    assert relative("skewed", "bsp", "rand-k") < 0.5 * relative("skewed", "bsp") < 0.1
    assert relative("rare", "bsp") < 0.9


def test_the_baseline_is_the_row_of_bsp():
    table = table_of()
    row, bsp = run_study(table, plan_row(table, parse_spec("bsp"), None)[0]), baseline(table, None)
    assert (bsp.gap, bsp.predicted_gap) == (row.gaps.mean(axis=0)[-1], row.prediction[-1])
    assert (bsp.target.value, bsp.target.description) == (
        row.gaps.mean(axis=0)[8],
        f"bsp after 8 steps of size {bsp.step_size:g}",
    )


def test_the_target_is_far_from_the_start_if_bsp_just_halves_the_gap():
    random = np.random.default_rng(1)
    feature = random.choice([-1.0, 1.0], size=100)
    labels = feature + 0.01 * random.normal(size=100)
    data = Dataset("line", feature[:, None], labels, "least_squares")
    table = replace(table_of(steps=32), source=data, _problems={}, _objectives={}, step_size=0.0109)
    problem = table.problem()
    initial = problem.loss(problem.start()) - problem.constants.f_star

    bsp = baseline(table, None)
    assert 0.48 < bsp.gap / initial < 0.5
    assert bsp.target.value / initial == pytest.approx(0.5 ** (1 / 4), rel=0.02)


def test_the_target_lies_above_the_noise_floor():
    bsp = baseline(table_of("logistic", steps=128), None)
    assert bsp.target.value == 2 * bsp.gap
    assert bsp.target.description == f"twice the final gap of bsp at step size {bsp.step_size:g}"


@pytest.mark.parametrize(("scale", "step"), [(1.0, 0.3), (1.5, 0.075)])
def test_the_step_size_is_halved_while_the_closure_is_far_off(monkeypatch, scale, step):
    def predict(self, step_size, right=MonteCarloSampler.predict):
        return scale * right(self, step_size)[0], ""

    monkeypatch.setattr(MonteCarloSampler, "predict", predict)
    own_table = replace(table_of())
    assert table_step_size(own_table, []) == step
