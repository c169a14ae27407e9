"""Comparisons as papers set them up: costs equal plain simulations, and nothing wins unpaid."""

import csv
import json
from dataclasses import replace
from functools import partial
from io import StringIO
from itertools import islice
from math import inf

import numpy as np
import pytest

import mpiddl
from mpiddl import rules
from mpiddl.problems.logistic import LogisticRegression
from mpiddl.rules import SHIPPED
from mpiddl_extras.measuring.speed import comparison as benchmark
from mpiddl_extras.rules.commands.rule import command
from mpiddl_extras.rules.commands.rule.options import RuleOptions
from mpiddl_extras.rules.runs import checks, comparison, figure
from mpiddl_extras.rules.runs.loading import Graphs, make_rule
from mpiddl_extras.rules.runs.named import NamedRule
from mpiddl_extras.rules.runs.paired import PairedRuns
from mpiddl_extras.rules.runs.scoring import Curves
from mpiddl_extras.rules.runs.setting import Setting
from mpiddl_extras.rules.runtime.execution import Processes, run_directly
from mpiddl_extras.rules.runtime.traffic import Meter
from theory.curves.draws import Draws

N = 3
RUNS = 4
RANDOM = np.random.default_rng(0)
FEATURES = RANDOM.normal(size=(60, 7))
LABELS = FEATURES[:, 0] + RANDOM.normal(size=60) > 0
SHARDS = [shard.tolist() for shard in np.split(np.argsort(LABELS, kind="stable"), N)]
STANDARDISED = (FEATURES - FEATURES.mean(axis=0)) / FEATURES.std(axis=0)
ROWS = (np.c_[STANDARDISED, np.ones(60)] * (2 * LABELS - 1)[:, None])[SHARDS]  # (n, rows, d)
D = 8
DENSE = 8 * D
compared = partial(
    mpiddl.compare_rules, problem=(FEATURES, LABELS), sharding=SHARDS, batch="full", runs=RUNS
)


def marina(worker, state, lr):
    gradient = worker.grad(state.x)
    if "g" not in state or worker.coin(0.25):
        state.g = worker.mean(gradient)
    else:
        state.g += worker.mean(worker.compress(gradient - state.previous, "randk:0.25"))
    state.previous = gradient
    state.x -= lr * state.g


# The simulations yield the steps, rounds, upload and model after each round of communication.


def gradients(x, ridge=0.0, nonconvex=0.1):
    """Return the workers' gradients (n, d) at one model, or at one for each."""
    x = np.broadcast_to(x, (N, D))
    slopes = -1 / (1 + np.exp(np.einsum("nrd,nd->nr", ROWS, x)))
    penalty = ridge * x + nonconvex * 2 * x / (1 + x**2) ** 2
    return (slopes[..., None] * ROWS).mean(axis=1) + penalty


def gradient_norm(x):
    return np.square(gradients(x).mean(axis=0)).sum()


def top_1(v):
    return v * (np.arange(D) == abs(v).argmax(axis=1)[:, None])


def simulated_descent(lr, grad=gradients):
    x = np.zeros(D)
    for step in range(1, 1000):
        x = x - lr * grad(x).mean(axis=0)
        yield step, step, step * DENSE, x


def simulated_ef21(lr):
    x = np.zeros(D)
    estimates = np.zeros((N, D))
    for step in range(1, 1000):
        estimates += top_1(gradients(x) - estimates)
        x = x - lr * estimates.mean(axis=0)
        yield step, step, step * (8 + 1), x  # a value and its index


def coins(run):
    return np.random.default_rng((run, 1))


def simulated_marina(lr):
    """Yield lists over the reported runs, whose masks are drawn together."""
    draws = Draws(RUNS, RUNS)
    tosses = [coins(run) for run in range(RUNS, 2 * RUNS)]
    x = np.zeros((RUNS, D))
    g = np.zeros((RUNS, D))
    previous = np.zeros((RUNS, N, D))
    upload = np.zeros(RUNS)
    for step in range(1, 1000):
        is_dense = [step == 1 or toss.random() < 0.25 for toss in tosses]
        if not all(is_dense):
            masks = draws.mask(None, range(N), range(N), D, 2)
        for run in range(RUNS):
            new = gradients(x[run])
            if is_dense[run]:
                g[run] = new.mean(axis=0)
            else:
                g[run] += (D / 2 * masks[:, run] * (new - previous[run])).mean(axis=0)
            upload[run] += DENSE if is_dense[run] else 2 * 8
            previous[run] = new
        x = x - lr * g
        yield step, step, upload.mean(), x


def simulated_proxskip(lr, run, grad):
    toss = coins(run)
    x = np.zeros((N, D))
    h = np.zeros((N, D))
    rounds = 0
    for step in range(1, 1000):
        y = x - lr * (grad(x) - h)
        x = y
        if toss.random() < 0.4:
            x = np.tile(y.mean(axis=0), (N, 1))
            h += 0.4 / lr * (x - y)
            rounds += 1
            yield step, rounds, rounds * DENSE, x[0]


def first_at(target, metric, simulation):
    return next(costs for *costs, x in simulation if metric(x) <= target)


def costs_of(row):
    return [row[f"{unit}_to_target"] for unit in ("steps", "rounds", "upload")]


@pytest.mark.slow
def test_ef21_equals_a_simulation_and_wins_only_by_upload():
    found = compared(
        ["ef21", "sgd"],
        penalty="nonconvex",
        compressor="topk:0.1",
        metric="gradient",
        target=1e-5,
        cost="upload",
        steps=40,
    )
    for row, simulated in zip(found.rows, (simulated_ef21, simulated_descent), strict=True):
        assert costs_of(row) == first_at(1e-5, gradient_norm, simulated(row["step_size"]))
        assert row["runs"] == 1
        assert row["upload_interval"] == (row["upload_to_target"],) * 2
    ef21, descent = found.rows
    assert ef21["bytes_to_target"] == N * (N - 1) * ef21["upload_to_target"]
    assert descent["bytes_to_target"] == 2 * (N - 1) * descent["upload_to_target"]
    assert costs_of(ef21) != first_at(1e-5, gradient_norm, simulated_ef21(ef21["step_size"] / 2))


@pytest.mark.slow
def test_marina_equals_a_simulation():
    options = {"penalty": "nonconvex", "metric": "gradient", "cost": "upload"}
    (row,) = compared([marina], target=1e-3, steps=48, **options).rows

    def mean_norm(models):
        return np.mean([*map(gradient_norm, models)])

    assert costs_of(row) == first_at(1e-3, mean_norm, simulated_marina(row["step_size"]))


@pytest.mark.slow
def test_proxskip_equals_a_simulation():
    proxskip = partial(rules.proxskip, p=0.4)
    found = compared(
        [proxskip, "sgd"], ridge=0.05, metric="distance", target=1e-5, cost="rounds", steps=48
    )
    grad = partial(gradients, ridge=0.05, nonconvex=0)
    *_, (*_, optimum) = simulated_descent(1, grad)

    def distance(x):
        return np.square(x - optimum).sum()

    skipping, descent = found.rows
    assert costs_of(descent) == first_at(
        1e-5, distance, simulated_descent(descent["step_size"], grad)
    )
    lr = skipping["step_size"]
    runs = [[*islice(simulated_proxskip(lr, run, grad), 48)] for run in range(RUNS, 2 * RUNS)]
    for step in range(1, 48):  # each run is scored at its next round of communication
        points = [next(point for point in run if point[0] >= step) for run in runs]
        if np.mean([distance(x) for *_, x in points]) <= 1e-5:
            break
    assert costs_of(skipping) == np.mean([costs for *costs, _ in points], axis=0).tolist()


def small_setting(steps, **options):
    options = {"sharding": SHARDS, "batch": None} | options
    return Setting(LogisticRegression.from_arrays(FEATURES, LABELS, N, 0, **options), 0.2, steps)


def rule_of(function, setting):
    return make_rule("rule", function, setting, Graphs("ring,gamma=0.5"), "topk:0.25")


@pytest.mark.slow
@pytest.mark.parametrize("name", SHIPPED)
def test_the_meter_counts_the_bytes_that_are_sent(name):
    setting = small_setting(4, batch=4)
    function = partial(rules.one_bit_adam, warmup=1) if name == "one_bit_adam" else SHIPPED[name]
    rule = rule_of(function, setting)
    sent = run_directly(rule, setting.workload, 0.1, Processes(N))
    counted = run_directly(rule, setting.workload, 0.1, Processes(N, sends=False, meter=Meter(N)))
    total = 0
    for result, metered in islice(zip(sent, counted, strict=True), 3):
        total += metered.traffic.bytes
        assert total == result.bytes


def twice(worker, state, lr):
    rules.sgd(worker, state, lr)
    rules.sgd(worker, state, lr)


def stacked(worker, state, lr):
    gradient = worker.grad(state.x)
    state.x, state.y = worker.mix(np.stack([state.x - lr * gradient, gradient]))


@pytest.mark.parametrize(
    ("function", "rounds", "vectors"),
    [
        (twice, 2, 2),
        (rules.local_sgd, 1, 1),
        (rules.scaffold_sampled, 1, 2 * 2 / N),
        (rules.d_psgd, 1, 1),
        (rules.gradient_tracking, 2, 2),
        (stacked, 1, 2),
    ],
)
def test_rounds_and_upload_follow_the_papers(function, rounds, vectors):
    setting = small_setting(4)
    first = next(PairedRuns(rule_of(function, setting), setting).direct(0.1, 0, counts=True))
    assert first.traffic[:2, 0] == pytest.approx([rounds, vectors * DENSE])


@pytest.mark.slow
@pytest.mark.parametrize("function", [rules.proxskip, rules.ef21, rules.choco])
def test_a_trace_gives_the_curves_of_direct_runs(function):
    setting = replace(small_setting(16), seed=3)
    traced = PairedRuns(rule_of(function, setting), setting)
    direct = PairedRuns(rule_of(function, setting), setting)
    direct._trace = None
    expected = direct.curves(0.3, range(3))
    found = traced.curves(0.3, range(3))
    assert traced._trace is not None
    assert len(found.gaps) == (3 if function is rules.proxskip else 1)
    for name in "steps", "rounds", "upload", "bytes", "gaps", "own_gaps":
        np.testing.assert_allclose(getattr(found, name), getattr(expected, name))


@pytest.mark.parametrize(("token", "step"), [(lambda x: x @ x, 4), (lambda x: x[:2], 1)])
def test_a_token_message_does_not_buy_the_mean_model(token, step):
    def frugal(worker, state, lr):
        state.x -= lr * worker.grad(state.x)
        worker.mean(token(state.x))

    setting = small_setting(4)
    curves = PairedRuns(rule_of(frugal, setting), setting).curves(0.1, range(2))
    upload = 8 * (step - 1) + DENSE
    assert curves.steps[0, 1] == step
    assert (curves.upload[0, 1], curves.bytes[0, 1]) == (upload, 2 * (N - 1) * upload)


def test_a_rare_coin_of_its_own_keeps_a_rule_from_being_traced():
    def restless(worker, state, lr):
        rules.sgd(worker, state, lr if np.random.random() > 1e-9 else 0)  # noqa: NPY002

    setting = small_setting(4)
    assert PairedRuns(rule_of(restless, setting), setting)._trace is None


def test_a_first_step_that_cancels_to_a_rounding_error_is_no_difference():
    models = np.array([1e-18, 0.1, 0.2]).reshape(3, 1, 1)
    assert checks._errors(models, models + 1e-18).max() < checks.REPLAY_TOLERANCE
    assert checks._errors(models, models + 1e-6).min() > checks.REPLAY_TOLERANCE


def test_equal_gradients_are_not_free():
    setting = small_setting(2, sharding="replicated")
    curves = PairedRuns(rule_of(rules.sgd, setting), setting).curves(0.1, range(2))
    assert curves.upload.tolist() == [[0, DENSE, 2 * DENSE]]


@pytest.mark.parametrize(("spread", "flagged"), [(0.3, range(1)), (3, range(49, 51))])
def test_a_mean_that_rare_runs_decide_is_noticed(spread, flagged):
    random = np.random.default_rng(0)
    steps = np.tile(np.arange(99.0), (16, 1))

    def is_flagged():
        gaps = np.exp(-steps / 4) * random.lognormal(sigma=spread, size=(16, 1))
        return comparison.rare_runs_decide(Curves(1, steps, steps, gaps), 1e-4)

    assert sum(is_flagged() for _ in range(50)) in flagged


def test_intervals_hold_the_exact_steps_of_random_k_only_without_their_upper_end():
    random = np.random.default_rng(2)
    steps = np.tile(np.arange(1.0, 97), (16, 1))
    kept = 0.36  # of an entry's square, if it is drawn
    exact = np.ceil(np.log(1e-6) / np.log(0.75 + 0.25 * kept))
    by_resampling = 0
    as_reported = 0
    for _ in range(20):
        gaps = np.where(random.random((16, 96, 8)) < 0.25, kept, 1).cumprod(axis=1).mean(axis=2)
        curves = Curves(1, steps, steps, gaps)
        low, high = comparison.Cost.of(curves, steps, 1e-6).interval
        by_resampling += low <= exact <= high
        as_reported += low <= exact <= (inf if comparison.rare_runs_decide(curves, 1e-6) else high)
    assert by_resampling < 14 < 18 < as_reported


@pytest.mark.slow
def test_a_step_size_that_only_passes_the_optimum_is_not_chosen():
    found = mpiddl.compare_rules(["sgd"], batch="full", workers=2, target=1e-8, steps=200)
    assert found.rows[0]["final_gap"] <= 1e-8


@pytest.mark.slow
def test_a_sweep_of_workers_and_the_saved_setting():
    found = compared(
        ["local_sgd"],
        sweep={"period": [4, 2], "workers": [1, 2]},
        sharding="dirichlet:2",
        seed=5,
        metric="accuracy",
        target=0.7,
        steps=4,
    )
    assert [row["workers"] for row in found.rows] == [1, 2, 1, 2]
    assert [cells[0] for cells in found.cells()[:2]] == [
        "local_sgd(period=2, workers=1)",
        "local_sgd(period=2, workers=2)",
    ]
    assert (found.target, found.quantity) == (0.7, "training accuracy")
    assert all(0.7 <= row["final_gap"] <= 1 for row in found.rows)
    saved = json.loads(json.dumps(found.as_dict()))["setting"]
    assert (saved["workers"], saved["seed"], saved["metric"]) == ([1, 2], 5, "accuracy")
    expected = {"sharding": "dirichlet:2", "batch": "full", "ridge": 0.01}
    assert saved["problem_options"].items() >= expected.items()
    points = [*csv.DictReader(StringIO(found.as_csv()))]
    assert float(points[-1]["accuracy"]) == found.rows[-1]["final_gap"]
    assert figure.as_bytes(found.plot("rounds"), "pdf").startswith(b"%PDF")


def test_given_step_sizes_replace_the_search_also_in_the_command():
    sweep = {"lr": [0.5, 0.25], "momentum.lr": [0.1]}
    found = compared(["sgd", "momentum"], sweep=sweep, target=0.1, steps=4)
    expected = {"sgd(lr=0.5)": 0.5, "sgd(lr=0.25)": 0.25, "momentum(lr=0.1)": 0.1}
    assert {row["rule"]: row["step_size"] for row in found.rows} == expected
    swept = [("lr", [0.5]), ("momentum.lr", [0.1]), ("lr", [0.25])]
    options = RuleOptions(against=["sgd", "momentum"], swept_options=swept)
    named = [NamedRule(name, notes=()) for name in options.against]
    assert [row.name for row in command._candidates(options, [], named)] == [*expected]


@pytest.mark.slow
def test_a_sweep_for_one_rule_sets_its_option_compressor_or_graph():
    sweep = {
        "lr": [0.5],
        "gamma": [0.1],
        "choco.gamma": [0.4],
        "choco.compressor": ["topk:0.1", "identity"],
        "d_psgd.graph": ["complete"],
    }
    options = {"target": 0.1, "steps": 4}
    other = {"other": partial(rules.choco)}
    found = compared({"choco": "choco", "d_psgd": "d_psgd"} | other, sweep=sweep, **options)
    assert [row["options"].get("gamma") for row in found.rows] == [0.4, 0.4, None, 0.1]
    assert [row["compressors"] for row in found.rows[:2]] == [["topk:0.1"], ["identity"]]
    alone = compared(["d_psgd", "sgd"], sweep={"lr": [0.5]}, graph="complete", **options)
    gossip, descent = (row["final_gap"] for row in alone.rows)
    assert found.rows[2]["final_gap"] == gossip == pytest.approx(descent)


def test_the_verdict_names_the_workers_at_which_rules_compete():
    sweep = {"workers": [2, 3], "lr": [0.5]}
    found = compared(["sgd", twice], sweep=sweep, sharding="iid", target=0.1, steps=8)
    starts = [line.partition(":")[0] for line in found.verdict.splitlines()]
    assert starts == ["Fewest steps at n = 2", "Fewest steps at n = 3"]


@pytest.mark.slow
@pytest.mark.parametrize("finishers", [["sgd"], ["sgd", "momentum"]], ids=len)
def test_a_rule_that_has_spent_too_little_has_not_lost(finishers):
    contenders = [*finishers, partial(rules.local_sgd, period=16)]
    verdict = compared(contenders, target=1e-5, cost="rounds", steps=16).verdict
    assert "unless more steps take local_sgd(period=16) to the target" in verdict
    assert verdict.count("unless") == 1  # in steps it has lost


def test_dirichlet_shards_are_a_partition_whose_skew_grows_as_alpha_falls():
    def skew(alpha):
        problem = mpiddl.problem("breast_cancer", 12, sharding=f"dirichlet:{alpha}")
        shards = problem._shards.rows
        assert sorted(np.concatenate(shards)) == [*range(569)]
        assert all(map(len, shards))
        return np.std([problem._rows[shard, -1].mean() for shard in shards])

    assert skew(1000) < 0.1 < 0.7 < skew(0.01)


@pytest.mark.parametrize("name", ["breast_cancer", "diabetes", "digits"])
def test_a_nonconvex_penalty_is_in_the_loss_and_claims_no_optimum(name):
    plain = mpiddl.problem(name, 2, penalty="none")
    penalised = mpiddl.problem(name, 2, penalty="nonconvex", lam=0.3)
    x = np.ones(plain.layout.size)
    assert penalised.loss(x) - plain.loss(x) == pytest.approx(0.3 * x.size / 2)
    assert penalised.full_gradient(x) - plain.full_gradient(x) == pytest.approx(0.3 * x / 2)
    assert (penalised.optimum, penalised.constants.mu) == (None, None)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"batch": "all"}, 'a number of rows, or "full"'),
        ({"ridge": -1}, "ridge = -1"),
        ({"penalty": "l1"}, "unknown penalty"),
        ({"penalty": "none", "ridge": 1}, "has no weight"),
        ({"seed": -1}, "seed = -1"),
        ({"metric": "gradients"}, "did you mean 'gradient'"),
        ({"metric": "distance", "penalty": "nonconvex"}, "no known optimum"),
        ({"metric": "accuracy", "loss": "least_squares"}, "no classifier"),
        ({"metric": "accuracy", "target": 95}, "an accuracy up to 1"),
        ({"metric": "accuracy", "target": 0.1}, "choose one above"),
        ({"cost": "bits"}, "unknown cost"),
        ({"cost": "upload", "workers": 1}, "one worker sends nothing"),
        ({"sharding": "dirichlet"}, "as in dirichlet:0.5"),
        ({"sharding": "dirichlet:0"}, "as in dirichlet:0.5"),
        ({"sharding": "dirichlet:1", "problem": "diabetes"}, "need classes"),
        ({"sweep": {"workers": [2, 0]}}, "workers = 0"),
        ({"sweep": {"workers": [2]}, "workers": 2}, "leave out workers"),
        ({"sweep": {"workers": range(10**9)}}, "1,000,000,000 combinations"),
        ({"sweep": {"lr": [0]}}, "lr = 0"),
        ({"sweep": {"sdg.lr": [1]}}, "no rule has the option sdg.lr"),
        ({"sweep": {"compressor": ["sign"]}}, "as in sgd.lr, choco.compressor"),
        ({"sweep": {"sgd.workers": [2]}}, "no rule has the option sgd.workers"),
        ({"workers": [2, 4]}, "compare several by sweep"),
        ({"problem": "het", "ridge": 1, "batch": None}, "cannot be set"),
    ],
)
def test_bad_options_are_refused(options, message):
    with pytest.raises(mpiddl.ConfigurationError, match=message):
        compared(["sgd"], **{"sharding": None} | options)


def test_the_benchmark_times_two_equal_computations():
    problem = benchmark.problem_of(FEATURES, LABELS, N)
    np.testing.assert_allclose(benchmark.compared_run(problem, 9), benchmark.plain_run(problem, 9))
