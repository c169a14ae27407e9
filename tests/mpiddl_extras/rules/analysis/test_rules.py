"""A rule's limit, bias and floor equal closed forms on quadratics, and its tracing is faithful."""

from dataclasses import replace
from functools import partial
from itertools import islice, repeat
from math import inf, isnan

import numpy as np
import pytest

from mpiddl.rules import survey
from mpiddl_extras.rules.analysis.closure import Closure
from mpiddl_extras.rules.analysis.settling import Outcome, measured_gap, predicted_gap
from mpiddl_extras.rules.analysis.stability import measured_limit, predicted_limit
from mpiddl_extras.rules.analysis.task import Task, simulate
from mpiddl_extras.rules.runtime.recording import NotTraceable
from tests.mpiddl_extras.rules.analysis.quadratics import (
    CENTRES,
    LAZY_RING,
    LR,
    SIGMA,
    UNEQUAL,
    N,
    quadratic,
    rounds_of,
    rule_of,
)
from theory.curves.algorithm import Channel
from theory.curves.draws import Draws
from theory.curves.moments import JointMoments
from theory.curves.objective import LinearModel

pytestmark = pytest.mark.slow


@np.errstate(all="ignore")
def final_gaps(function, task, lr=LR):
    rule = rule_of(function)
    closure = Closure(rounds_of(function, lr), task)
    runs = simulate(rounds_of(function, lr), task, Draws(1 if task.exact else 256, 1))
    predicted = predicted_gap(closure, rule.trace(N, lr), rule.equal_from(N, lr), task)
    return predicted, measured_gap(runs, task, 4096, equal_rounds=True)


def settled(function, task):
    return tuple(gap.value for gap in final_gaps(function, task))


def step_size_limits(rule, task, lr):
    def run(local_task, step_size):
        return simulate(rounds_of(rule.function, step_size), local_task, Draws(2, 0))

    predicted = predicted_limit(lambda step_size: rule.trace(N, step_size), task, lr)
    return predicted, measured_limit(run, rule.trace(N, lr).gradients, task, lr)


def delayed(rounds):
    def rule(worker, state, lr):
        queue = [worker.mean(worker.grad(state.x))]
        queue += [getattr(state, f"g{k}") for k in range(rounds)]
        state.x -= lr * queue.pop()
        for k, gradient in enumerate(queue):
            setattr(state, f"g{k}", gradient)

    return rule


def mix_first(worker, state, lr):
    state.x = worker.mix(state.x) - lr * worker.grad(state.x)


def nesterov(worker, state, lr, beta=0.5):
    state.v = beta * state.v - lr * worker.mean(worker.grad(state.x + beta * state.v))
    state.x += state.v


def forgetful_scaffold(worker, state, lr, period=8):
    y = state.x
    for _ in range(period):
        y = y - lr * (worker.grad(y) - state.h)
    state.x = worker.mean(y)
    state.h = (state.x - y) / (period * lr)


def ascent(worker, state, lr):
    state.x += lr * worker.mean(worker.grad(state.x))


LIMITS = {  # times the curvature
    survey.sgd: 2,
    survey.momentum: 2 * (1 + 0.5),
    nesterov: 2 * (1 + 0.5) / (1 + 2 * 0.5),
    survey.pipe_sgd: 1,
    delayed(3): 2 * np.sin(np.pi / 14),
    survey.local_sgd: 2,
    mix_first: 1 + 1 / 3,
}


@pytest.mark.parametrize("function", LIMITS, ids=lambda function: function.__name__)
def test_the_largest_step_size_has_its_closed_form(function):
    predicted, measured = step_size_limits(rule_of(function), quadratic(), LR)
    assert 2 * predicted == pytest.approx(LIMITS[function], rel=0.002)
    assert measured == pytest.approx(predicted, rel=0.1)
    for other in set(LIMITS.values()) - {LIMITS[function]}:  # the negative controls
        assert 2 * predicted != pytest.approx(other, rel=0.1)


def test_a_wrong_sign_has_no_stable_step_size_and_diverges():
    predicted, measured = step_size_limits(rule_of(ascent), quadratic(), LR)
    assert predicted == 0
    assert measured < LR
    predicted, measured = settled(ascent, quadratic())
    assert isnan(predicted)
    assert measured == inf


def gap_at(x, task):
    return UNEQUAL.mean() * (x - task.optimum[0]) ** 2 / 2


def local_bias(period, task):
    return gap_at(np.average(CENTRES, weights=1 - (1 - LR * UNEQUAL) ** period), task)


def test_the_bias_of_local_sgd_has_its_closed_form():
    task = quadratic(UNEQUAL, exact=True)
    predicted, measured = settled(survey.local_sgd, task)
    assert predicted == pytest.approx(local_bias(8, task), rel=1e-6)
    assert measured == pytest.approx(local_bias(8, task), rel=1e-6)
    assert predicted != pytest.approx(local_bias(7, task), rel=0.1)


def test_the_bias_of_gossip_has_its_closed_form_and_grows_with_the_heterogeneity():
    task = quadratic(UNEQUAL, exact=True)
    step = LAZY_RING * (1 - LR * UNEQUAL)
    models = np.linalg.solve(np.eye(N) - step, LAZY_RING @ (LR * UNEQUAL * CENTRES))
    for factor in (0, 1, 3):
        found = settled(survey.d_psgd, replace(task, heterogeneity=factor))
        assert found == pytest.approx((factor**2 * gap_at(models.mean(), task),) * 2, rel=0.01)


@pytest.mark.parametrize("name", ["sgd", "momentum", "d2", "gradient_tracking", "scaffold"])
def test_exact_methods_have_no_bias(name):
    assert settled(getattr(survey, name), quadratic(UNEQUAL, exact=True)) == (0, 0)


def test_a_slip_in_scaffold_shows_as_a_bias():
    task = quadratic(UNEQUAL, exact=True)
    predicted, measured = settled(forgetful_scaffold, task)
    assert 1e-4 < predicted < local_bias(8, task)
    assert measured == pytest.approx(predicted, rel=1e-4)


@pytest.mark.parametrize(("name", "beta"), [("sgd", 0), ("local_sgd", 0), ("momentum", 0.5)])
def test_the_noise_floor_has_its_closed_form(name, beta):
    def floor(workers, h=2.0):
        variance = h * SIGMA**2 / workers
        return LR * variance * (1 + beta) / (2 * (1 - beta) * (2 + 2 * beta - LR * h))

    predicted, measured = settled(getattr(survey, name), quadratic())
    assert predicted == pytest.approx(floor(N), rel=1e-6)
    assert measured == pytest.approx(floor(N), rel=0.2)
    assert measured != pytest.approx(floor(N - 2), rel=0.2)


def test_with_small_steps_the_floor_does_not_depend_on_the_staleness():
    """The table of rates says so where a bound grows with the staleness."""

    def floor(rounds, lr):
        closure = Closure(repeat(rule_of(delayed(rounds)).branches(N, lr)), quadratic())
        closure.advance(20)
        return closure.advance()

    assert floor(15, 1e-4) == pytest.approx(floor(0, 1e-4), rel=0.01)
    assert floor(15, 0.03) > 2 * floor(0, 0.03)


def test_a_leap_equals_its_rounds_on_a_quadratic():
    rounds = repeat(rule_of(survey.gradient_tracking).branches(N, LR))
    stepping, leaping = (Closure(rounds, quadratic(UNEQUAL)).advance for _ in range(2))
    curve = [stepping(0) for _ in range(18)]
    assert [leaping(4), leaping(0), leaping(0)] == pytest.approx([curve[0], *curve[16:]], rel=1e-9)
    assert curve[16] != pytest.approx(curve[15], rel=0.01)


def test_joint_moments_are_read_and_written_by_vector_and_entry():
    moments, random = JointMoments(2), np.random.default_rng(0)
    pair, total = moments.new(count=2), moments.new()
    mean, root = random.normal(size=4), random.normal(size=(4, 4))
    moments.set_joint(pair, mean, root @ root.T)
    moments.assign(total, (np.array([[1.0, 2.0]]), pair))
    weights = np.kron([1, 2], np.eye(2))
    assert moments.joint(total)[0] == pytest.approx(weights @ mean)
    assert moments.joint(total)[1] == pytest.approx(weights @ root @ root.T @ weights.T)


def models(function, channel=None, task=None):
    rounds = rounds_of(function, channel=channel)
    return np.array([*islice(simulate(rounds, task or quadratic(UNEQUAL), Draws(3, 0)), 5)])


def test_other_spellings_of_sgd_are_sgd():
    def in_place(worker, state, lr):
        y = state.x
        y -= np.float64(lr) * worker.grad(y)
        state.x += worker.mean(y - state.x)

    def from_zero(worker, state, lr):
        step = 0
        step -= worker.grad(state.x) / (1 / lr)
        state.unused = 0
        state.x = sum([state.x, state.x, worker.mix(worker.mean(step)), state.unused]) - state.x

    def swapping(worker, state, lr):
        state.a, state.b = state.b, worker.mean(worker.grad(state.x))
        state.x -= lr * state.b

    for function in (in_place, from_zero, swapping):
        assert models(function) == pytest.approx(models(survey.sgd))
    assert models(survey.pipe_sgd) != pytest.approx(models(survey.sgd))


def test_only_what_differs_between_workers_is_stored_per_worker():
    def chain(worker, state, lr):  # the difference reaches x in the third round
        state.x += state.b
        state.b = state.a
        state.a = -lr * worker.grad(state.x)

    sizes = {survey.sgd: 1, survey.scaffold: 1 + N, survey.gradient_tracking: 3 * N, chain: 3 * N}
    for function, vectors in sizes.items():
        assert rule_of(function).trace(N, LR).vectors == vectors


def test_a_shared_vector_is_compressed_once_and_predicted_so():
    def on_the_server(worker, state, lr):
        state.x -= lr * worker.compress(worker.mean(worker.grad(state.x)))

    random = np.random.default_rng(0)
    features, shards = random.normal(size=(40, 4)), np.arange(40).reshape(N, 10)
    model = LinearModel("least_squares", features, features.sum(1), shards, 4, 0.0, np.zeros(4))
    task, channel = (
        Task(model, np.ones(4), 0.0),
        Channel("randk", {"ratio": 0.25, "mask": "private"}),
    )
    curves = []
    for function in (on_the_server, survey.qsgd):
        rounds = rounds_of(function, channel=channel)
        advance = Closure(rounds, task).advance
        runs = simulate(rounds, task, Draws(20_000, 0))
        curves.append([advance(0) for _ in range(8)])
        assert curves[-1] == pytest.approx([task.gaps(next(runs)).mean() for _ in range(8)], 0.05)
    assert curves[0] != pytest.approx(curves[1], rel=0.1)


def scaled(factor):
    return lambda worker, state, lr: survey.sgd(worker, state, factor * lr)


@pytest.mark.parametrize("factor", [1e-4, 1e-8, 1e-14])
def test_a_slow_rule_has_not_settled(factor):
    for exact in True, False:
        predicted, measured = final_gaps(scaled(factor), quadratic(UNEQUAL, exact=exact))
        assert measured.outcome is Outcome.UNSETTLED
        assert not predicted.value > 1e-4


def test_the_tiny_bias_of_a_small_step_is_resolved():
    def with_server_step(worker, state, lr):
        start = state.x
        survey.local_sgd(worker, state, 1e-5 * lr, period=2)
        state.x = start + 1e5 * (state.x - start)

    task = quadratic(UNEQUAL, exact=True)
    expected = gap_at(np.average(CENTRES, weights=UNEQUAL * (2 - 1e-5 * LR * UNEQUAL)), task)
    assert expected < 1e-12
    assert settled(with_server_step, task) == pytest.approx((expected,) * 2, rel=0.01, abs=0)


def test_the_end_of_the_search_is_no_limit():
    assert step_size_limits(rule_of(scaled(1e-6)), quadratic(), LR) == (inf, inf)
    assert step_size_limits(rule_of(scaled(-1e-3)), quadratic(), LR) == (0, 0)
    for lr in 1e-7, 1e5:
        assert step_size_limits(rule_of(survey.sgd), quadratic(), lr) == pytest.approx((1, 1), 0.03)


def with_coins(worker, state, lr, wrong=False):
    state.x = y = state.x - lr * (worker.grad(state.x) - state.h)
    if worker.coin(0.6 if wrong else 0.3):
        state.x = worker.mean(y) - lr * worker.grad(y)
        state.h = 0 if worker.coin(0.5) else state.h + state.x - y


def with_sample(worker, state, lr, wrong=False):
    step, pull = worker.sample(1, worker.grad(state.x) + 8 * state.x, state.x)
    if wrong:
        (pull,) = worker.sample(1, state.x)
    state.own += 0.02 * (step - state.own)
    state.x -= lr * (step - 8 * pull + worker.sum(state.own))


def with_one_batch(worker, state, lr, wrong=False):
    points = state.x, worker.mean(state.x), state.anchor
    own, common, old = map(worker.grad, points) if wrong else worker.grads(*points)
    state.anchor = state.x
    state.x -= lr * (2 * own + common - 2 * old)


def with_round(worker, state, lr, wrong=False):
    state.x -= lr / (1 + wrong + worker.round) * worker.grad(state.x)
    if worker.round % 3 == 1:
        state.x = worker.mean(state.x)


@pytest.mark.parametrize("function", [with_coins, with_sample, with_one_batch, with_round])
def test_the_curve_of_each_word_is_exact_for_least_squares(function):
    random = np.random.default_rng(0)
    features = random.normal(size=(40, 2))
    targets = features.sum(1) + random.normal(size=40) + np.repeat(CENTRES, 10) * features[:, 0]
    model = LinearModel(
        "least_squares", features, targets, np.arange(40).reshape(N, 10), 1, 0, np.ones(2)
    )
    optimum = np.linalg.lstsq(features, targets)[0]
    task = Task(model, optimum, model.loss(optimum[None])[0])
    runs = simulate(rounds_of(function), task, Draws(100_000, 0))
    measured = [task.gaps(next(runs)).mean() for _ in range(8)]
    for wrong in False, True:
        closure = Closure(rounds_of(partial(function, wrong=wrong)), task)
        predicted = [closure.advance() for _ in range(8)]
        assert (predicted == pytest.approx(measured, rel=0.02)) != wrong


def rule_with(body):
    namespace = {"np": np}
    start = "t = 0\nseen = []\nclass Clock: t = 0\ndef mine(worker, state, lr, memory={}):\n"
    lines = ["global t", *body.split("; "), "state.x -= lr * worker.mean(worker.grad(state.x))"]
    exec(start + "".join(f"    {line}\n" for line in lines), namespace)
    return rule_of(namespace["mine"])


@pytest.mark.parametrize(
    ("body", "equal_from"),
    [
        ("pass", 0),
        ("lr *= min(1, (worker.round + 1) / 20)", 19),
        ("state.past = [*getattr(state, 'past', []), state.x][-5:]", 5),
        ("lr /= 1 + (worker.round >= 50_000)", None),
        ("lr /= 1 + (worker.round % 2500 == 0)", None),
        ("t += 1", None),
        ("state.t += 1", None),
        ("Clock.t += 1", None),
        ("seen.append(0)", None),
        ("memory[len(memory)] = 0", None),
        ("mine.t = getattr(mine, 't', 0) + 1", None),
        ("worker.t = getattr(worker, 't', 0) + 1", None),
    ],
)
def test_rounds_are_equal_only_if_nothing_can_count_them(body, equal_from):
    assert rule_with(body).equal_from(N, LR) == equal_from


@pytest.mark.parametrize(
    ("body", "reason"),
    [
        ("np.sign(state.x)", "line 6 is not linear"),
        ("state.x ** 2", "line 6 is not linear"),
        ("worker.round > 200 and state.x[0]", "line 6 is not linear"),
        ("np.multiply(state.x, 3, out=state.x)", "line 6 writes into a vector"),
        ("np.negative(state.x, where=False)", "line 6 is not linear"),
        ("worker.rank", "line 6 depends on the rank"),
        ("state.x * np.ones(1)", "line 6 is not linear"),
        ("lr /= 1 + (np.random.random() < 1e-9)", "random numbers of its own"),
        ("state.heads += worker.coin(0.5)", "lets a coin decide .* in heads"),
        ("while worker.coin(0.5): pass", "line 6 tosses more than 4 coins"),
    ],
)
def test_what_has_no_trace_is_named(body, reason):
    with pytest.raises(NotTraceable, match=reason):
        rule_with(body).equal_from(N, LR)
