"""How a rule's vectors travel, what a worker remembers of them, and their layers."""

from itertools import islice

import numpy as np
import pytest

from mpiddl_extras.rules.runtime.execution import Processes, UserRule, run_directly
from mpiddl_extras.rules.runtime.names import Graphs
from mpiddl_extras.rules.runtime.traffic import Meter
from mpiddl_extras.rules.runtime.worker import Workload

SHAPES = (100, 99), (100,)  # more entries than a header samples
SIZE = 10_000
DENSE = 8 * SIZE


def last_round(function, gradient, n=2, rounds=1):
    """Run a rule whose gradients are `gradient(rank, step)`, with real messages and a meter."""
    workload = Workload(n, np.zeros(SIZE), SHAPES, lambda rank, step, _: [gradient(rank, step)])
    rule = UserRule(function, Graphs("ring"), str, SIZE)
    run = run_directly(rule, workload, 1.0, Processes(n, meter=Meter(n)))
    return list(islice(run, rounds))[-1]


def noise(rank, step):
    return np.random.default_rng([rank, step]).normal(size=SIZE)


def summing(worker, state, lr):
    state.x = worker.sum(worker.grad(state.x))


@pytest.mark.parametrize("n", [2, 8])
@pytest.mark.parametrize("kept", [1, 100, 4999, 5000])
def test_a_sparse_vector_arrives_exactly_and_never_costs_more_than_a_dense_one(kept, n):
    def gradient(rank, step):
        return noise(rank, step) * (noise(rank, 1).argsort() < kept)

    result = last_round(summing, gradient, n)
    assert abs(result.models - sum(gradient(rank, 0) for rank in range(n))).max() < 1e-14
    assert result.bytes == result.traffic.bytes
    assert result.bytes <= (n - 1) * min(2 * DENSE, n * result.traffic.upload)
    if 2 * kept < SIZE:
        assert 8 * kept < result.traffic.upload < 10 * kept + 8
    else:
        assert result.traffic.upload == DENSE


@pytest.mark.parametrize("n", [2, 8])
@pytest.mark.parametrize("zeros", [0, 0.5, 0.99])
def test_one_vector_of_signs_does_not_make_a_dense_sum_more_expensive(zeros, n):
    def gradient(rank, step):
        signs = 0.3 * np.sign(noise(0, 0)) * (np.arange(SIZE) >= zeros * SIZE)
        return noise(rank, step) if rank else signs

    result = last_round(summing, gradient, n)
    assert abs(result.models - sum(gradient(rank, 0) for rank in range(n))).max() < 1e-14
    assert result.bytes == result.traffic.bytes <= 2 * (n - 1) * DENSE


@pytest.mark.parametrize(("compressor", "is_dense"), [("identity", True), ("fp16", False)])
def test_only_a_real_compressor_sends_to_every_worker(compressor, is_dense):
    def compressing(worker, state, lr):
        state.x = worker.sum(worker.compress(worker.grad(state.x), compressor))

    result = last_round(compressing, noise, n=12)
    assert result.bytes == result.traffic.bytes
    assert (result.bytes == 2 * 11 * DENSE) == is_dense


@pytest.mark.parametrize("senders_of_signs", [1, 4])
def test_signs_are_named_only_if_all_send_them(senders_of_signs):
    def gradients(rank, step, _):
        return [np.sign(noise(rank, step)) if rank < senders_of_signs else noise(rank, step)]

    meter = Meter(4)
    workload = Workload(4, np.zeros(SIZE), SHAPES, gradients)
    rule = UserRule(summing, Graphs(""), str, SIZE)
    next(run_directly(rule, workload, 1.0, Processes(4, meter=meter)))
    assert meter.compressors - {""} == ({"signs"} if senders_of_signs == 4 else set())


@pytest.mark.parametrize("difference", [0, 1])
def test_vectors_that_differ_only_outside_the_sample_are_summed(difference):
    result = last_round(summing, lambda rank, _: 1 + difference * rank * (np.arange(SIZE) == 1))
    assert result.models[:, :2].tolist() == [[2, 2 + difference]] * 2
    assert bool(result.bytes) == bool(difference)


def test_a_worker_remembers_only_the_messages_that_its_rule_keeps(monkeypatch):
    monkeypatch.setattr("mpiddl_extras.rules.runtime.worker.MAX_UNSENT_BYTES", 0)

    def late(worker, state, lr):
        if worker.round == 0:
            state.queue = [0] * 3
        state.x[0] = len(worker.carried_over().unsent)
        worker.compress(worker.grad(state.x), "fp16")
        state.queue.append(0.3 * worker.compress(worker.grad(state.x), "fp16"))
        worker.mean(state.queue.pop(0))

    result = last_round(late, noise, rounds=8)
    assert result.models[0, 0] == 3
    assert result.traffic.upload < 0.26 * DENSE


def test_layers_are_views_in_the_shapes_of_the_model():
    def by_layer(worker, state, lr):
        matrix, bias = worker.layers(state.x)
        matrix += np.eye(100, 99)
        bias -= 2

    expected = [*np.eye(100, 99).flat, *[-2] * 100]
    assert last_round(by_layer, noise).models[0].tolist() == expected


@pytest.mark.parametrize("compressor", ["qsgd:4", "terngrad"])
def test_workers_with_equal_gradients_draw_independently_with_any_compressor(compressor):
    def own(worker, state, lr):
        state.x = worker.compress(worker.grad(state.x), compressor)

    def not_predicted(text):
        raise ValueError(text)

    workload = Workload(2, np.zeros(SIZE), SHAPES, lambda *_: [noise(0, 0)])
    first, second = next(run_directly(UserRule(own, Graphs(""), not_predicted), workload, 1)).models
    assert (first != second).any()
