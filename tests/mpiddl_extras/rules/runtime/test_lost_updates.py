"""A rule is refused if it reads a vector that `+=` has left behind."""

import linecache
import re
from contextlib import suppress
from itertools import islice
from types import ModuleType

import numpy as np
import pytest

from mpiddl import ConfigurationError, rules
from mpiddl.rules import SHIPPED
from mpiddl_extras.rules.runtime.execution import UserRule, run_directly
from mpiddl_extras.rules.runtime.names import Graphs, function_of
from mpiddl_extras.rules.runtime.worker import Workload
from tests.mpiddl_extras.rules.runs.rule_files import rule_files


def final_models(function, rounds=4):
    def gradients(rank, batch, points):
        return [x + rank + np.sin(batch) for x in points]

    rule = UserRule(function, Graphs("ring"), str, default_compressor="sign")
    workload = Workload(2, np.ones(4), ((1,), (3,)), gradients)
    *_, last = islice(run_directly(rule, workload, 0.1), rounds)
    return last.models


def reported_lines(function, rounds=4):
    try:
        final_models(function, rounds)
    except ConfigurationError as error:
        file, line = re.match(r"(.*), line (\d+) may have lost", str(error)).groups()
        return [linecache.getline(file, int(line)).strip()]
    return []


def lost_in_a_list(worker, state, lr):
    gradient = worker.mean(worker.grad(state.x))
    if worker.round == 0:
        state.kept = [gradient]
    for m in state.kept:
        m += gradient
        state.x -= lr * m


def lost_in_the_state(worker, state, lr):
    m = state.m
    m += worker.grad(state.x)
    state.x -= lr * m


def written_back(worker, state, lr):
    m = state.m
    m += worker.grad(state.x)
    state.m[:] = m


def from_an_anchor(worker, state, lr):
    if worker.round % 3 == 0:
        state.anchor = state.x
    y = state.anchor
    y -= lr * worker.grad(state.x)
    state.x = y


def from_a_shared_start(worker, state, lr):
    if worker.round == 0:
        state.models = [state.x] * 9
    state.models[worker.round] -= lr * worker.grad(state.x)


def lost_in_a_helper(worker, state, lr):
    def step(y):
        gradient = worker.grad(y)
        y -= lr * gradient

    y = state.x.copy()
    step(y)
    state.x = y


def read_in_the_next_iteration(worker, state, lr):
    y = state.x.copy()
    for _ in range(2):
        state.x = y
        y -= lr * worker.grad(state.x)


def lost_in_a_loop(worker, state, lr):
    gradients = [worker.grad(state.x) for _ in range(2)]
    for gradient in gradients:
        gradient /= np.linalg.norm(gradient)
    for gradient in gradients:
        state.x -= lr * gradient


def used_within_the_loop(worker, state, lr):
    for gradient in [worker.grad(state.x) for _ in range(2)]:
        gradient /= np.linalg.norm(gradient)
        state.x -= lr * gradient


def lost_local_momentum(worker, state, lr):
    def step(y, m):
        m += worker.grad(y)
        return y - lr * m

    m = np.zeros_like(state.x)
    state.x = step(step(state.x, m), m)


def lost_in_a_growing_table(worker, state, lr):
    if worker.round == 0:
        state.table = {}
    m = state.table.setdefault(worker.round // 2, 0 * state.x)
    m += worker.grad(state.x)
    state.x -= lr * m


def stored_in_a_growing_table(worker, state, lr):
    if worker.round == 0:
        state.table = {"default": 0 * state.x}
    m = state.table["default"]
    m += worker.grad(state.x)
    state.table[worker.round] = m


def summed_from_zero(worker, state, lr):
    total = np.zeros_like(state.x)
    total += worker.grad(state.x)
    state.x -= lr * total


def lost_in_old_layers(worker, state, lr):
    y = state.x.copy()
    layers = worker.layers(y)
    y *= 0.99
    layers[1] -= lr * worker.layers(worker.grad(y))[1]
    state.x = y


def layers_before_the_decay(worker, state, lr):
    y = state.x.copy()
    layers = worker.layers(y)
    layers[1] -= lr * worker.layers(worker.grad(y))[1]
    y *= 0.99
    state.x = y


def layers_of_the_model(worker, state, lr):
    layers = worker.layers(state.x)
    ahead = state.x
    ahead *= 0.99
    layers[1] -= lr * worker.layers(worker.grad(ahead))[1]


def lost_after_weight_decay(worker, state, lr):
    gradients = worker.layers(worker.mean(worker.grad(state.x)))
    layers = worker.layers(state.x)
    state.x *= 1 - lr * 0.01
    for weights, gradient in zip(layers, gradients, strict=True):
        weights -= lr * gradient


def lost_in_a_late_round(worker, state, lr):
    layers = worker.layers(state.m)
    state.m += worker.grad(state.x)
    if worker.round == 2:
        layers[0][...] = 0
    state.x -= lr * state.m


def lost_weight_decay(worker, state, lr):
    gradient = worker.grad(state.x)
    layers = worker.layers(gradient)
    gradient += 0.01 * state.x
    state.x -= lr * np.concatenate(layers)


def lost_step_of_a_moving_model(worker, state, lr):
    def step(y):
        y -= lr * worker.grad(y)

    step(state.x)
    state.x = 0.9 * worker.mean(state.x)


def lost_decay_in_a_loop(worker, state, lr):
    for vector in (state.x,):
        vector *= 0.9
    state.x -= lr * worker.grad(state.x)


def decay_before_the_layers(worker, state, lr):
    gradients = worker.layers(worker.grad(state.x))
    for _ in range(2):
        state.x *= 0.99
        for weights, gradient in zip(worker.layers(state.x), gradients, strict=True):
            weights -= lr * gradient


def layers_that_are_only_read(worker, state, lr):
    layers = worker.layers(state.x)
    state.x -= lr * worker.grad(state.x)
    state.norms = [np.linalg.norm(layer) for layer in layers]


def layers_of_a_model_that_is_averaged(worker, state, lr):
    layers_of_the_model(worker, state, lr)
    state.x = worker.mean(state.x)


def read_by_a_closure(worker, state, lr):
    def finish():
        state.x = y

    y = state.x
    y -= lr * worker.grad(y)
    finish()


def unused_sum(worker, state, lr):
    total = np.zeros_like(state.x)
    gradient = worker.grad(state.x)
    total += gradient
    state.x -= lr * gradient


def unused_last_step(worker, state, lr):
    y = state.x
    gradient = worker.grad(y)
    state.x = y - lr * worker.mean(gradient)
    y -= lr * gradient


def two_statements_on_a_line(worker, state, lr):
    steps = 0
    y = state.x
    steps += 1; y -= lr * worker.grad(y)  # noqa: E702  # fmt: skip
    state.x = worker.mean(y)


def lost_before(read):
    def rule(worker, state, lr):
        gradient = worker.grad(state.x)
        halved = gradient
        halved /= 2
        state.x -= lr * halved * read(gradient)

    return rule


def difference_from_the_start(worker, state, lr):
    start = worker.stale(state.x, 1)
    y = start
    y -= lr * worker.grad(y)
    state.x = start + worker.mean(y - start)


def previous_velocity(worker, state, lr):
    previous = state.v
    state.v -= lr * worker.grad(state.x)
    state.x += 1.9 * state.v - 0.9 * previous


def counter(worker, state, lr):
    count = state.count
    count += 1
    state.x -= lr / (1 + state.count) * worker.grad(state.x)
    state.count = count


@pytest.mark.parametrize(
    ("rule", "line"),
    [
        (lost_in_a_list, "m += gradient"),
        (lost_in_the_state, "m += worker.grad(state.x)"),
        (lost_in_a_helper, "y -= lr * gradient"),
        (lost_in_a_loop, "gradient /= np.linalg.norm(gradient)"),
        (lost_local_momentum, "m += worker.grad(y)"),
        (lost_in_a_growing_table, "m += worker.grad(state.x)"),
        (lost_in_old_layers, "y *= 0.99"),
        (lost_after_weight_decay, "state.x *= 1 - lr * 0.01"),
        (lost_in_a_late_round, "state.m += worker.grad(state.x)"),
        (lost_weight_decay, "gradient += 0.01 * state.x"),
        (lost_step_of_a_moving_model, "y -= lr * worker.grad(y)"),
        (lost_decay_in_a_loop, "vector *= 0.9"),
        (lost_before(np.linalg.norm), "halved /= 2"),
        (lost_before(lambda v: v.copy()), "halved /= 2"),
        # These two are right as they are, but would be other algorithms in plain NumPy.
        (from_an_anchor, "y -= lr * worker.grad(state.x)"),
        (stored_in_a_growing_table, "m += worker.grad(state.x)"),
    ],
)
def test_the_error_names_the_line(rule, line):
    assert reported_lines(rule) == [line]


@pytest.mark.parametrize(
    "rule",
    [
        written_back,
        from_a_shared_start,
        read_in_the_next_iteration,
        used_within_the_loop,
        summed_from_zero,
        layers_before_the_decay,
        layers_of_the_model,
        decay_before_the_layers,
        layers_that_are_only_read,
        layers_of_a_model_that_is_averaged,
        read_by_a_closure,
        unused_sum,
        unused_last_step,
        two_statements_on_a_line,
        difference_from_the_start,
        previous_velocity,
        counter,
        lost_before(np.ones_like),
    ],
)
def test_a_correct_rule_runs(rule):
    assert reported_lines(rule) == []


@pytest.mark.slow
@pytest.mark.parametrize("name", SHIPPED)
def test_a_shipped_rule_runs(name):
    assert reported_lines(function_of(name)) == []


@pytest.mark.slow
def test_no_spelling_of_a_correct_rule_gets_a_warning(tmp_path):
    for number, (name, source) in enumerate(rule_files(mixtures=30).items()):
        path = tmp_path / f"rule_{number}.py"
        path.write_text(source)
        module = ModuleType(path.stem)
        exec(compile(source, path, "exec", dont_inherit=True), vars(module))
        assert reported_lines(module.written) == reported_lines(module.plain) == [], name


def test_one_round_shows_a_vector_that_is_left_in_the_state():
    assert reported_lines(lost_in_the_state, rounds=1) == ["m += worker.grad(state.x)"]


def test_a_rule_cannot_catch_the_error():
    def careless(worker, state, lr):
        with suppress(Exception):
            lost_in_a_loop(worker, state, lr)

    assert reported_lines(careless) == ["gradient /= np.linalg.norm(gradient)"]


def test_both_pieces_of_advice_do_what_they_say():
    def changed(worker, state, lr):
        m = state.m
        m[:] += worker.mean(worker.grad(state.x)) - m / 2
        state.x -= lr * m

    def left(worker, state, lr):
        m = state.m
        m = m + worker.mean(worker.grad(state.x))
        state.x -= lr * m

    assert reported_lines(changed) == reported_lines(left) == []
    assert final_models(changed) == pytest.approx(final_models(rules.momentum))
    assert final_models(left) == pytest.approx(final_models(rules.sgd))
