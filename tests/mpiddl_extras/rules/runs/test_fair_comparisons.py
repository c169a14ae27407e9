"""Idle messages, unused options and unequal shards mislead no comparison; ranking at the end."""

import tracemalloc
from dataclasses import replace
from functools import partial
from itertools import product

import numpy as np
import pytest
from scipy import stats

import mpiddl
from mpiddl import rules
from mpiddl.problems.least_squares import LeastSquares
from mpiddl.problems.logistic import LogisticRegression
from mpiddl_extras.rules.runs import comparison, figure
from mpiddl_extras.rules.runs.loading import Graphs, make_rule
from mpiddl_extras.rules.runs.paired import PairedRuns
from mpiddl_extras.rules.runs.scoring import Curves
from mpiddl_extras.rules.runs.setting import Setting
from mpiddl_extras.rules.runtime.execution import run_directly

RANDOM = np.random.default_rng(3)
FEATURES = RANDOM.normal(size=(48, 4))
TARGETS = FEATURES.sum(axis=1) + RANDOM.normal(size=48)
UNEQUAL = [[*range(30)], [*range(30, 40)], [*range(40, 45)], [*range(45, 48)]]
compared = partial(
    mpiddl.compare_rules, problem=(FEATURES, TARGETS), loss="least_squares", steps=12, runs=4
)


def setting_of(steps=20, **options):
    problem = LeastSquares("rows", 4, 0, np.c_[FEATURES, TARGETS], sharding=UNEQUAL, **options)
    return Setting(problem, 0.1, steps)


def runs_of(function, setting):
    return PairedRuns(make_rule("rule", function, setting, Graphs("ring"), "topk:0.5"), setting)


MONITORS = {
    "number": lambda worker, x: worker.sum(np.linalg.norm(x)),
    "gossiped number": lambda worker, x: worker.mix(x[0]),
    "statistics": lambda worker, x: worker.mean(np.array([x.min(), x.max()])),
    "model": lambda worker, x: worker.mean(x),
}


def periodic(worker, state, lr, call, monitor=""):
    state.x -= lr * worker.grad(state.x)
    if monitor:
        MONITORS[monitor](worker, state.x)
    if worker.round % 8 == 7:
        state.x = getattr(worker, call)(state.x)


@pytest.mark.slow
@pytest.mark.parametrize(("call", "monitor"), [*product(["mean", "mix"], MONITORS)])
def test_an_idle_message_changes_no_score(call, monitor):
    plain, monitored = (
        runs_of(partial(periodic, call=call, monitor=name), setting_of()).curves(0.1, range(2))
        for name in ("", monitor)
    )
    assert set(plain.steps.flat) == {0, 8, 16, 20}
    assert np.array_equal(monitored.steps, plain.steps)
    assert np.allclose(monitored.gaps, plain.gaps)
    assert (monitored.bytes > plain.bytes)[:, 1:].all()


def test_models_that_only_converge_to_each_other_keep_their_scores():
    def elastic(worker, state, lr):
        state.x -= lr * 0.5**worker.round * worker.grad(state.x)
        state.x = (state.x + worker.mean(state.x)) / 2

    curves = runs_of(elastic, setting_of(80, batch=None)).curves(0.1, range(1))
    assert curves.steps[0].tolist() == [*range(81)]


def late(worker, state, lr, factor=1, after=8, mode="a", shift=None):
    if worker.round >= after and mode == "a" and shift is None:
        lr *= factor
    rules.sgd(worker, state, lr)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "key", "values"),
    [
        ("qsgd", "qsgd.compressor", ["sign"]),
        ("sgd", "sgd.graph", ["nonsense", "ring"]),
        ("one_peer_exponential", "one_peer_exponential.graph", ["ring"]),
        ("one_bit_adam", "compressor", ["int8", "sign"]),  # it is still warming up
        (partial(late, after=12), "factor", [2, 3]),
    ],
)
def test_an_unused_sweep_is_refused(rule, key, values):
    with pytest.raises(mpiddl.ConfigurationError, match=f"uses the swept {key.split('.')[-1]}"):
        compared([rule], sweep={key: values, "lr": [0.1]}, target=0.1)


@pytest.mark.slow
def test_one_value_that_a_short_run_never_reaches_is_a_warning():
    with pytest.warns(UserWarning, match="never uses the swept compressor"):
        compared(["one_bit_adam"], sweep={"compressor": ["int8"], "lr": [0.1]}, target=0.1)


@pytest.mark.slow
@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize(("option", "value"), [("graph", "complete"), ("compressor", "sign")])
def test_a_baseline_may_be_given_the_swept_value_of_the_others(option, value):
    sweep = {f"sgd.{option}": [value], f"choco.{option}": [value], "lr": [0.1]}
    assert len(compared(["sgd", "choco"], sweep=sweep, target=0.1).rows) == 2


@pytest.mark.parametrize("variant", ["asp", "asp / ps"])
def test_a_variant_among_the_rules_is_sent_to_the_sweep(variant):
    with pytest.raises(mpiddl.ConfigurationError, match="bench sweep --variant") as error:
        compared([variant])
    assert "did you mean" not in str(error.value)


@pytest.mark.slow
def test_an_ablation_may_ignore_an_option_that_another_rule_uses():
    pair = {"without": partial(late, mode="b"), "with": late}
    with pytest.warns(UserWarning, match="without never uses the swept factor"):
        found = compared(pair, sweep={"factor": [1, 2], "lr": [0.1]}, target=0.1)
    gaps = [row["final_gap"] for row in found.rows]
    assert gaps[0] == gaps[1] == gaps[2] != gaps[3]


@pytest.mark.slow
@pytest.mark.parametrize(("constant", "value"), [(None, 1), (True, False), (False, True)])
def test_an_option_may_be_used_only_by_its_identity(constant, value):
    def switched(worker, state, lr, switch=constant):
        rules.sgd(worker, state, lr if switch is constant else lr / 2)

    sweep = {"switch": [value], "lr": [0.2], "sgd.lr": [0.1]}
    halved, plain = compared([switched, "sgd"], sweep=sweep, target=0.1).rows
    assert halved["final_gap"] == pytest.approx(plain["final_gap"])


@pytest.mark.slow
def test_an_option_may_be_used_late_in_one_row_or_by_a_test():
    sweep = {"factor": [2], "after": [99, 11], "mode": ["a"], "shift": [None], "lr": [0.1]}
    never, once = compared([late], sweep=sweep, target=0.1).rows
    assert never["final_gap"] != once["final_gap"]


@pytest.mark.parametrize(("weighting", "fraction"), [*product(["average", "loss"], [0.5, 1])])
def test_a_weighted_average_gives_the_fedavg_of_a_server(weighting, fraction):
    setting = replace(setting_of(batch=None), weighting=weighting)
    rule = runs_of(partial(rules.fedavg, fraction=fraction), setting).rule
    result = next(run_directly(rule, setting.workload, 0.1))

    models = np.zeros((4, 4))
    for y, rows in zip(models, UNEQUAL, strict=True):
        for _ in range(4):
            y -= 0.1 * (FEATURES[rows] @ y - TARGETS[rows]) @ FEATURES[rows] / len(rows)
    sizes = result.logs[0].samples[0] * [*map(len, UNEQUAL)]
    assert np.allclose(result.models, sizes @ models / sizes.sum()) == (weighting == "average")


@pytest.mark.slow
def test_weighting_keeps_sgd_and_the_traffic_and_is_named():
    run = partial(compared, sharding=UNEQUAL, sweep={"lr": [0.1]}, target=0.1)
    names = ["sgd", "error_feedback", "power_sgd"]
    default = run(names)
    weighted = run(names, weighting="average")
    assert weighted.rows[0]["final_gap"] == pytest.approx(default.rows[0]["final_gap"])
    for name, curve in default.curves.items():
        assert weighted.curves[name]["bytes"][-1] == curve["bytes"][-1]
    assert "gradients by 0.25 to 2.5" in default.verdict
    assert "weighting" not in weighted.verdict + run(["sgd"], sharding="iid").verdict
    assert "weighting=average" in weighted.setting_lines()[0]
    with pytest.raises(mpiddl.ConfigurationError, match="cannot weigh unequal shards"):
        run(["d_psgd"], weighting="average")


@pytest.mark.parametrize("option", ["weighting", "rank_by"])
def test_an_unknown_choice_is_refused(option):
    with pytest.raises(mpiddl.ConfigurationError, match=f"unknown {option}"):
        compared(["sgd"], **{option: "best"})


@pytest.mark.slow
def test_exact_gradients_show_the_bias_of_the_fixed_point():
    problem = setting_of(batch=None).problem
    found = mpiddl.analyse_rule(partial(rules.local_sgd, period=2), problem, lr=0.1, steps=8)
    x = np.zeros(4)
    for _ in range(200):
        halfway = [x - 0.1 * problem.full_gradient(x, i) for i in range(4)]
        x = np.mean([y - 0.1 * problem.full_gradient(y, i) for i, y in enumerate(halfway)], axis=0)
    assert found.bias == pytest.approx(problem.loss(x) - problem.loss(problem.optimum), rel=1e-3)
    assert found.curve_confirmed
    assert "noise" not in found.verdict
    assert not found.constants["sigma"].any()


def test_exact_gradients_of_unequal_shards_need_no_padding():
    problem = mpiddl.problem("digits", 60, sharding="dirichlet:0.02", batch=None, penalty="none")
    task = Setting(problem, 0.1).traced_task
    x = np.random.default_rng(0).normal(size=(60, 1, problem.layout.size))
    tracemalloc.start()
    gradients = task.gradients(x, None)
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert peak < 3 * task.model.features.nbytes < task.model.features[task.model.rows].nbytes
    assert np.allclose(gradients[:, 0], [*map(problem.full_gradient, x[:, 0], range(60))])


@pytest.mark.parametrize("ridge", [1e-20, 1e-16])
def test_equal_columns_share_their_weight_under_a_tiny_ridge(ridge):
    features = np.c_[FEATURES, FEATURES[:, 0]]
    for problem in (
        LeastSquares("rows", 2, 0, np.c_[features, TARGETS], lam=ridge),
        LogisticRegression.from_arrays(features, TARGETS > 0, 2, 0, lam=ridge),
    ):
        assert abs(problem.full_gradient(problem.optimum)).max() < 1e-12
        assert problem.optimum[0] == pytest.approx(problem.optimum[4])


def test_the_matrices_of_ties_equal_the_tests_of_each_pair():
    random = np.random.default_rng(0)
    steps = np.tile(np.arange(99.0), (6, 1))
    gaps = [np.exp(-steps / time) * random.lognormal(0, 0.3, (6, 1)) for time in range(20, 60, 4)]
    tuned = [Curves(1, steps, steps, own) for own in gaps]
    costs = [comparison.Cost.of(curves, steps, 0.1) for curves in tuned]
    assert comparison.all_ties(costs).tolist() == [[a.ties(b) for b in costs] for a in costs]

    expected = [stats.ttest_rel(gaps[-1][:, -1], own[:, -1]).pvalue > 0.05 for own in gaps[:-1]]
    assert comparison.final_ties(tuned)[-1, :-1].tolist() == expected
    assert set(expected) == {True, False}


@pytest.mark.slow
def test_the_first_at_a_target_need_not_be_the_best_at_the_end():
    run = partial(compared, ["sgd"], sweep={"lr": [0.9, 0.15, 1e9]}, steps=40, runs=16)
    assert [row["best_of_rule"] for row in run(target=0.2).rows] == [True, False, False]
    found = run(rank_by="final")
    assert [row["best_of_rule"] for row in found.rows] == [False, True, False]
    assert found.verdict.splitlines() == [
        "Best f - f* after 40 steps: sgd(lr=0.15).",
        "No better than the initial model: sgd(lr=1000000000.0).",
    ]
    assert found.target == pytest.approx(found.rows[0]["final_gap"])
    assert found.rows[1]["final_interval"][1] < found.rows[0]["final_interval"][0]


@pytest.mark.slow
def test_the_search_for_the_best_end_ignores_the_target():
    soonest, best = (
        compared(["sgd"], target=0.2, steps=40, rank_by=by).rows[0] for by in ("target", "final")
    )
    assert best["final_gap"] < soonest["final_gap"] / 2


@pytest.mark.slow
def test_a_search_evaluates_only_the_points_that_can_matter():
    paired = runs_of(rules.adamw, setting_of())
    every = paired.curves(0.1, range(4)).gaps.mean(axis=0)
    bounded = paired.curves(0.1, range(4), bound=every[10]).gaps.mean(axis=0)
    assert np.array_equal(bounded <= every[10], every <= every[10])
    assert np.isnan(bounded[1])
    ends = paired.curves(0.1, range(4), only_end=True).gaps
    assert np.isnan(ends[:, 1:-1]).all()
    assert ends[:, -1].mean() == pytest.approx(every[-1])


@pytest.mark.parametrize(("quantity", "start"), [("held-out accuracy", 0.1), ("loss", 9)])
def test_the_axis_shows_where_the_curves_level_off(quantity, start):
    steps = np.arange(100)
    curves = {
        str(end): {"step": steps, "gap": end + (start - end) * 0.7**steps}
        for end in (0.95, 0.97, start)
    }
    bottom, top = figure.draw(curves, ["steps"], quantity, 0.95).axes[0].get_ylim()
    assert 0.9 < bottom < 0.95 < 0.97 < top < 1


def torch_problem(sharding, labels, **options):
    torch = pytest.importorskip("torch")
    from mpiddl.pytorch import TorchProblem

    data = torch.utils.data.TensorDataset(torch.tensor(FEATURES), torch.tensor(labels))
    loader = torch.utils.data.DataLoader(data, batch_size=5, **options)
    module = torch.nn.Linear(4, 3).double()
    return TorchProblem(module, torch.nn.CrossEntropyLoss(), loader, 3, sharding=sharding)


@pytest.mark.slow
@pytest.mark.parametrize(
    "sharding", ["sorted", np.arange(12, 48).reshape(-1, 3).T], ids=["sorted", "own"]
)
def test_a_module_gets_one_class_on_each_worker(sharding):
    problem = torch_problem(sharding, np.arange(48) % 3, sampler=range(12, 48))
    for worker in range(3):
        assert set(problem.batch(worker, 0)[2].rows) <= set(range(12 + worker, 48, 3))


@pytest.mark.slow
def test_a_module_has_dirichlet_shards_under_both_weightings():
    problem = torch_problem("dirichlet:0.1", np.arange(48) % 3)
    run = partial(mpiddl.compare_rules, sweep={"lr": [0.5]}, steps=4, runs=4, rank_by="final")
    default, weighted = (
        [row["final_gap"] for row in run(["sgd", "fedavg"], problem, weighting=weighting).rows]
        for weighting in ("loss", "average")
    )
    assert np.isclose(default, weighted).tolist() == [True, False]
    with pytest.raises(mpiddl.ConfigurationError, match="one number as each sample's label"):
        torch_problem("sorted", FEATURES)
