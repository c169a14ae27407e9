"""A run and a proof agree on which compressions use one draw for all workers."""

from itertools import islice

import numpy as np
import pytest

from mpiddl_extras.rules.checker.algorithm import read_algorithm
from mpiddl_extras.rules.runs.prove import question_of
from mpiddl_extras.rules.runtime.execution import run_directly
from mpiddl_extras.rules.runtime.worker import Workload

OPTIONS = {"L": 1, "mu": 1, "workers": 4, "graph": "complete", "compressor": "randk:0.5"}
SIZE = 32


def after_gossip(worker, state, lr):
    y = worker.mix(state.x - lr * worker.grad(state.x))
    state.x = state.x + worker.compress(y - state.x)


def after_full_sample(worker, state, lr):
    (gradient,) = worker.sample(worker.n, worker.mean(worker.grad(state.x)))
    state.x -= lr * worker.compress(gradient)


def of_equal_gradients(worker, state, lr):
    state.x -= lr * worker.compress(worker.grad(state.x))


def of_a_mean(worker, state, lr):
    state.x -= lr * worker.compress(worker.mean(worker.grad(state.x)))


def of_a_mean_without_a_trace(worker, state, lr):
    state.x -= lr * worker.compress(np.tanh(worker.mean(worker.grad(state.x))))


def models_stay_equal(rule):
    workload = Workload(4, np.ones(SIZE), ((SIZE,),), lambda rank, batch, points: points)
    *_, last = islice(run_directly(rule, workload, 0.1), 3)
    return (last.models == last.models[0]).all()


@pytest.mark.parametrize(
    ("function", "is_shared"),
    [
        (after_gossip, False),
        (after_full_sample, False),
        (of_equal_gradients, False),
        (of_a_mean, True),
    ],
)
def test_a_run_draws_as_the_proof_assumes(function, is_shared):
    rule = question_of("rule", function, OPTIONS | {"dimension": SIZE}).rule
    (call,) = (call for call in read_algorithm(rule, 4, 0.1).instructions if call.compressor)
    assert call.is_shared == is_shared
    assert models_stay_equal(rule) == is_shared


def test_without_a_trace_equal_vectors_are_compressed_once():
    rule = question_of("rule", of_a_mean_without_a_trace, OPTIONS | {"dimension": SIZE}).rule
    assert models_stay_equal(rule)
