"""The worst-case search against closed forms, exhaustive moments, proofs and real runs."""

import pickle
from functools import partial
from itertools import combinations, islice, product

import numpy as np
import pytest

import mpiddl
from mpiddl import rules
from mpiddl_extras.rules.analysis.interpreter import execute
from mpiddl_extras.rules.runs.prove import checked_options, question_of
from mpiddl_extras.rules.runs.setting import Setting
from mpiddl_extras.rules.runs.worst_problem import worst_case_of
from mpiddl_extras.rules.runtime.execution import run_directly
from mpiddl_extras.rules.worst_case import search

MU = 0.1


def question(rule, workers=4, graph="ring,gamma=0.5", L=1.0, mu=MU):
    return question_of("rule", rule, checked_options(L, mu, workers, graph, "topk:0.25", 32))


def worst(rule, lr=0.1, **options):
    return worst_case_of(question(rule, **options), lr)


def errors_of_run(rule, problem, lr, rounds, **options):
    traced = question(rule, problem.workers, **options).rule
    results = islice(run_directly(traced, Setting(problem, lr).workload, lr), rounds)
    return np.array([(result.models**2).sum(axis=1).mean() for result in results])


def extragradient(worker, state, lr):
    ahead = state.x - lr * worker.mean(worker.grad(state.x))
    state.x -= lr * worker.mean(worker.grad(ahead))


def two_step_sizes(worker, state, lr):
    """Its factor (1 - h)(1 - 10 h) vanishes at mu and at L."""
    for step_size in lr, 10 * lr:
        state.x -= step_size * worker.mean(worker.grad(state.x))


def periodic_averaging(worker, state, lr):
    state.x -= lr * worker.grad(state.x)
    if worker.round % 4 == 3:
        state.x = worker.mean(state.x)


def gossip_before_the_step(worker, state, lr):
    state.x = worker.mix(state.x) - lr * worker.grad(state.x)


def sparsified(worker, state, lr):
    state.x -= lr * worker.mean(worker.compress(worker.grad(state.x), "randk:0.5"))


def sparsified_by_the_server(worker, state, lr):
    state.x -= lr * worker.compress(worker.mean(worker.grad(state.x)), "randk:0.5")


def sparsified_gossip(worker, state, lr):
    state.x = worker.mix(state.x - lr * worker.compress(worker.grad(state.x), "randk:0.5"))


@pytest.mark.slow
@pytest.mark.parametrize("workers", [1, 4, 1000])
@pytest.mark.parametrize("scale", [1, 1e12])
def test_sgd_has_its_textbook_values(workers, scale):
    lr = 0.1 / scale
    found = worst(rules.sgd, lr, workers=workers, L=scale, mu=MU * scale)
    assert found.rate == pytest.approx(0.99**2, rel=1e-12)
    assert found.noise_floor == pytest.approx(lr**2 / workers / (1 - 0.99**2), rel=1e-9, abs=0)
    assert found.bias == 0
    assert not found.diverges


def test_the_worst_curvature_may_lie_between_mu_and_L():
    found = worst(two_step_sizes, lr=1)
    assert found.diverges
    assert found.rate == pytest.approx((0.45 * 4.5) ** 2, rel=1e-6)
    assert worst(extragradient, lr=0.9, mu=0.5).rate == pytest.approx((1 - 0.9 + 0.81) ** 2)


@pytest.mark.slow
def test_a_cycle_of_rounds_equals_the_loop():
    cycle = worst(periodic_averaging)
    loop = worst(partial(rules.local_sgd, period=4))
    assert cycle.rate**4 == pytest.approx(loop.rate)
    assert (cycle.noise_floor, cycle.bias) == pytest.approx((loop.noise_floor, loop.bias))
    assert loop.bias == pytest.approx(0.0353, abs=1e-4)


def exhaustive_moments(rule, problem, lr, start):
    """Return the error after each round, from every outcome of the coins, samples and masks."""
    n = problem.workers
    curvatures = problem.curvatures[:, :1]
    d = problem.layout.size
    branches = question(rule, n).rule.branches(n, lr, 1)
    size = branches[0].program.vectors
    maps = []
    noise = np.zeros((size + 1, size + 1))
    for probability, _, program in branches:
        kinds = [operation.kind for operation in program.operations]
        outcomes = [np.ones(n)]
        if "sample" in kinds:
            outcomes = [np.isin(range(n), drawn) for drawn in combinations(range(n), n // 2)]
        if "compress" in kinds:
            outcomes = [np.array(mask) for mask in product((0, 2), repeat=n)]
        width = size + 1 + n * program.gradients
        for outcome in outcomes:
            columns = iter(range(size + 1, width, n))

            def apply(operation, v, outcome=outcome, columns=columns, width=width):
                if operation.kind != "grad":
                    return v * outcome[: len(v), None]
                deviations = np.sqrt(problem.variances[:, :1] * d)
                gradients = curvatures * v + deviations * np.eye(n, width, next(columns))
                gradients[:, size] += problem.slopes[:, 0] * np.sqrt(d)
                return gradients

            after = np.vstack(
                [execute(program, np.eye(size, width), apply), np.eye(1, width, size)]
            )
            weight = probability / len(outcomes)
            maps.append(np.sqrt(weight) * after[:, : size + 1])
            noise += weight * after[:, size + 1 :] @ after[:, size + 1 :].T
    maps = np.array(maps)
    x = branches[0].program.state["x"]
    state = np.zeros(size + 1)
    state[x] = start
    state[-1] = 1
    moment = np.outer(state, state)
    errors = []
    for _ in range(800):
        moment = (maps @ moment @ maps.mT).sum(axis=0) + noise
        errors.append(moment.diagonal()[x].mean())
    return errors


@pytest.mark.slow
@pytest.mark.parametrize(
    "rule",
    [
        rules.fedavg,
        rules.scaffold_sampled,
        rules.proxskip,
        partial(rules.diana, compressor="randk:0.5"),
        sparsified,
        sparsified_by_the_server,
        sparsified_gossip,
    ],
)
def test_random_rules_attain_the_values_over_all_outcomes(rule):
    lr = 0.4
    found = worst(rule, lr)
    errors = exhaustive_moments(rule, found.problems["rate"], lr, start=1)
    late = int(np.searchsorted(-np.array(errors), -1e-10))
    assert errors[late] / errors[late - 1] == pytest.approx(found.rate, rel=2e-3)
    for name in "noise_floor", "bias":
        floor = exhaustive_moments(rule, found.problems[name], lr, start=0)[-1]
        assert floor == pytest.approx(getattr(found, name), rel=1e-6, abs=1e-12)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "graph"),
    [(rules.easgd, "ring"), (rules.d_psgd, "star"), (rules.d_psgd, "one_peer_exponential")],
)
def test_real_runs_attain_the_values(rule, graph):
    lr = 0.5
    found = worst(rule, lr, graph=graph)
    run = partial(errors_of_run, rule, lr=lr, rounds=120, graph=graph)
    errors = run(found.problems["rate"])
    assert (errors[-1] / errors[-21]) ** (1 / 20) == pytest.approx(found.rate, rel=1e-4)
    assert run(found.problems["bias"])[-1] == pytest.approx(found.bias, rel=1e-2)
    errors = run(found.problems["noise_floor"].repeated(500))
    assert errors[61::2].mean() == pytest.approx(found.noise_floor, rel=0.1)


def test_the_problems_meet_the_assumptions():
    found = worst(rules.d_psgd, graph="star", workers=5)
    for name, problem in found.problems.items():
        assert MU <= problem.curvatures.min() <= problem.curvatures.max() <= 1
        assert problem.full_gradient(problem.optimum) == pytest.approx(0)
        assert problem.slopes.sum() == pytest.approx(0)
        assert problem.heterogeneity2(problem.optimum) == pytest.approx(float(name == "bias"))
        assert problem.noise2(problem.optimum) == pytest.approx(float(name == "noise_floor"))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "lr", "graph"),
    [
        (rules.sgd, 2.1, "ring"),
        (rules.pipe_sgd, 1.1, "ring"),
        (gossip_before_the_step, 1, "ring"),  # only the workers' differences grow
        (rules.error_feedback, 2.1, "ring"),
    ],
)
def test_a_counterexample_blows_up_in_a_real_run(rule, lr, graph):
    found = worst(rule, lr, graph=graph)
    assert found.diverges
    assert str(found).startswith("diverges: ")
    rounds = int(found._blown_up_after)
    assert errors_of_run(rule, found.problems["rate"], lr, rounds, graph=graph)[-1] > 1e6


def test_the_edge_of_stability_is_no_counterexample():
    found = worst(rules.sgd, lr=2)
    assert found.rate == pytest.approx(1)
    assert "not searched: the floors" in str(found)
    assert not found.diverges


@pytest.mark.slow
@pytest.mark.parametrize("graph", ["ring", "star", "one_peer_exponential"])
def test_a_large_graph_is_solved_mode_by_mode(graph, monkeypatch):
    whole = worst(rules.d_psgd, workers=32, graph=graph, mu=1)
    monkeypatch.setattr(search, "MAX_STATE", 31)
    by_modes = worst(rules.d_psgd, workers=32, graph=graph, mu=1)
    assert "curvatures that differ" in str(by_modes)
    for name in "rate", "noise_floor", "bias":
        assert getattr(by_modes, name) == pytest.approx(getattr(whole, name))


@pytest.mark.slow
@pytest.mark.parametrize(("workers", "lr"), [(64, 0.001), (512, 0.1)])
def test_slow_gossip_gives_no_false_bias(workers, lr):
    assert worst(rules.gradient_tracking, lr, workers=workers, mu=1).bias == 0


def test_it_says_what_it_did_not_search():
    assert "not searched: the errors of topk" in str(worst(rules.ef21))
    adam = worst(rules.fedadam)
    assert np.isnan(adam.rate)
    assert not adam.diverges
    assert "is not linear" in str(adam)


@pytest.mark.parametrize("ratio", [0.3, 1 / 3, 5 / 6, 1 / np.pi])
def test_rand_k_may_keep_any_ratio(ratio):
    def rule(worker, state, lr):
        state.x -= lr * worker.mean(worker.compress(worker.grad(state.x), f"randk:{ratio}"))

    found = worst(rule, mu=1)
    assert found.rate == pytest.approx(0.9**2 + 0.1**2 * (1 / ratio - 1) / 4, abs=1e-4)
    assert found.problems["rate"].layout.size <= 1000


def test_a_problem_too_large_for_the_memory_is_not_searched():
    def rule(worker, state, lr):
        state.x -= lr / len(state.x) * worker.mean(worker.grad(state.x))

    options = checked_options(1, MU, 4, "ring", "topk:0.25", 10**12)
    assert "are too many" in str(worst_case_of(question_of("rule", rule, options), 0.1))


@pytest.mark.slow
@pytest.mark.parametrize("name", ["noise_floor", "bias"])
def test_a_high_floor_is_not_taken_for_instability(name):
    rule = partial(rules.local_sgd, period=3)
    found = worst(rule, lr=150, L=0.01, mu=0.001)
    run = mpiddl.analyse_rule(rule, found.problems[name].repeated(500), step_size=150, steps=48)
    assert "UNSTABLE" not in run.verdict
    assert run.x @ run.x == pytest.approx(getattr(found, name), rel=0.2)


@pytest.mark.slow
def test_a_proof_is_pickled_with_its_worst_case():
    def local_function(worker, state, lr):
        rules.sgd(worker, state, lr)

    proof = mpiddl.prove_rule(local_function, lr=0.1)
    loaded = pickle.loads(pickle.dumps(proof))
    assert repr(loaded) == repr(proof)
    assert loaded.bound == proof.bound
    assert "proved" not in repr(loaded.worst_case)
    assert "h: 0.1 on all workers" in repr(loaded.worst_case.problems["noise_floor"])


@pytest.mark.slow
def test_the_problems_run_in_compare_rules():
    problem = worst(rules.d_psgd).problems["bias"]
    comparison = mpiddl.compare_rules(["d_psgd", "d2"], problem, runs=4, steps=8)
    assert len(comparison.rows) == 2
