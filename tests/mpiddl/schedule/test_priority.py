"""Workers of different speeds share the order of their chunks, and so keep the gain of priority."""

import numpy as np
import pytest

import mpiddl
from mpiddl.comm.collectives import naive_sum
from mpiddl.comm.simulated import SimulatedCommunicator, Simulator
from mpiddl.core import Core
from mpiddl.problems import GRAD_READY, PARAMS_NEEDED
from mpiddl.schedule import priority

PRIORITY = "partitioned:256B,credit=1024B"
LINKS = {  # on which the bytes take about as long as a gradient
    "allreduce": mpiddl.Network(2e-5, 1.2e-5),
    "allreduce:ring": mpiddl.Network(2e-5, 1.7e-5),
    "ps": mpiddl.Network(2e-5, 1.7e-5),
    "ps:servers=3": mpiddl.Network(2e-5, 2.3e-5),
}
SPEEDS = {
    "jitter": lambda worker, step: np.random.default_rng([worker, step]).normal(0.3, 0.006),
    "first is slow": lambda worker, step: 0.3 if worker == 0 else 0.25,
    "last is slow": lambda worker, step: 0.3 if worker == 2 else 0.2,
}


def simulate(architecture, schedule, seconds, rounds=8, network=None, trace=None, **options):
    problem = mpiddl.problem("nc", 3, seed=0, d=1536, layers=12)
    variant = f"bsp / {architecture} / identity / {schedule} / sgd:0.01"
    run = mpiddl.Run(variant, problem, rounds, curve=False, compute_seconds=seconds, **options)
    return mpiddl.simulate(run, network or LINKS[architecture], trace=trace)


def late_step(architecture, schedule, seconds, network=None):
    trace = []
    simulate(architecture, schedule, seconds, network=network, trace=trace)
    ends = [span.end for span in trace if span.label == "backward 0" and span.rank == 0]
    return np.diff(ends)[2:].mean()


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("speeds", SPEEDS)
@pytest.mark.parametrize("architecture", LINKS)
def test_uneven_workers_keep_the_gain_only_in_a_shared_order(architecture, speeds, monkeypatch):
    shared = late_step(architecture, PRIORITY, SPEEDS[speeds])
    assert shared < 0.95 * late_step(architecture, "layerwise", SPEEDS[speeds])

    monkeypatch.setattr(Core, "share_send_order", lambda self: None)
    assert shared < 0.97 * late_step(architecture, PRIORITY, SPEEDS[speeds])


@pytest.mark.slow
@pytest.mark.parametrize("architecture", LINKS)
def test_equal_workers_with_costly_messages_lose_nothing_by_it(architecture, monkeypatch):
    costly = mpiddl.Network(1e-3, 6e-6)
    shared = late_step(architecture, PRIORITY, 0.3, costly)
    monkeypatch.setattr(Core, "share_send_order", lambda self: None)
    assert shared <= 1.05 * late_step(architecture, PRIORITY, 0.3, costly)


def orders(backward_seconds, send_seconds=lambda clock: 1.0, rounds=10):
    """Return the order in which two workers send six buckets in each round, one at a time."""
    count = 6

    def worker(comm, engine):
        scheduler = priority.CreditScheduler(engine, limit=1, count=count)
        scheduler.share_order(comm, [rounds, rounds])
        sent = [[] for _ in range(rounds)]

        def send(index, clock):
            sent[clock].append(index)
            yield from naive_sum(comm.for_bucket(index), np.zeros(1))
            yield comm.emulate_compute(send_seconds(clock))

        for clock in range(rounds):
            transfers = []
            for index in reversed(range(count)):
                yield comm.emulate_compute(backward_seconds(comm.rank, clock))
                task = scheduler.transfer(index, 1, clock, send(index, clock))
                transfers.append(engine.start(task))
            yield transfers
        return sent

    first, second = Simulator(2, mpiddl.Network(0, 0)).run(worker)
    assert first[1:] == second[1:]
    return first


# The seconds of a layer's backward pass, and the paper's order if a bucket is sent in one second.
FAST = 0.1
FAST_ORDER = [5, 0, 1, 2, 3, 4]
SLOW = 0.45
SLOW_ORDER = [5, 3, 1, 0, 2, 4]


@pytest.mark.parametrize("slowest", [0, 1])
def test_all_follow_the_order_of_the_slowest_worker(slowest):
    found = orders(lambda worker, clock: SLOW if worker == slowest else FAST)
    assert found[2:] == 8 * [SLOW_ORDER]


def test_a_lasting_change_of_speed_changes_the_order_at_the_next_renewal():
    found = orders(lambda worker, clock: SLOW if clock < 5 else FAST)
    assert found == 8 * [SLOW_ORDER] + 2 * [FAST_ORDER]


@pytest.mark.parametrize("odd_clock", [3, 5, 6, 7])
@pytest.mark.parametrize("factor", [0.2, 5])
@pytest.mark.parametrize("part", ["backward", "link"])
def test_one_odd_round_does_not_change_the_order(part, factor, odd_clock):
    factors = {(part, odd_clock): factor}
    found = orders(
        backward_seconds=lambda worker, clock: SLOW * factors.get(("backward", clock), 1),
        send_seconds=lambda clock: factors.get(("link", clock), 1),
    )
    assert found == 10 * [SLOW_ORDER]


def test_the_order_is_renewed_rarely_and_on_the_tags_of_no_bucket(monkeypatch):
    labels = []
    isend = SimulatedCommunicator.isend

    def noted(*arguments):
        request = isend(*arguments)
        labels.append(request.label)
        return request

    monkeypatch.setattr(SimulatedCommunicator, "isend", noted)
    problem = mpiddl.problem("nc", 2, seed=0, d=4, layers=2)
    mpiddl.simulate(mpiddl.Run(f"bsp / {PRIORITY} / sgd:0.01", problem, 70, curve=False))
    renewals = [label for label in labels if label.endswith(f"tag {priority.TAG}, uncounted")]
    assert len(renewals) == 2 * len([1, 2, 4, 8, 16, 32, 64])


@pytest.mark.slow
@pytest.mark.parametrize("rounds", [(1, 5, 5), (5, 3, 2)])
def test_workers_that_stop_early_hold_nobody_up(rounds):
    whole, chunks = (
        simulate("ps", schedule, SPEEDS["jitter"], rounds=5, rounds_per_worker=rounds)
        for schedule in ("whole", PRIORITY)
    )
    assert all(np.array_equal(one.x, other.x) for one, other in zip(whole, chunks, strict=True))


@pytest.mark.slow
@pytest.mark.parametrize("architecture", ["allreduce", "ps"])
def test_a_gradient_may_be_ready_before_the_last_round_is_complete(architecture, monkeypatch):
    def layer_by_layer(self, x, batch, out):
        for layer in reversed(range(12)):
            yield PARAMS_NEEDED, layer
            out[self.layout.span(layer)] = x[self.layout.span(layer)] - 3
            yield GRAD_READY, layer

    monkeypatch.setattr(type(mpiddl.problem("nc", 3)), "gradient", layer_by_layer)
    whole, chunks = (simulate(architecture, plan, 0.01, rounds=4) for plan in ("whole", PRIORITY))
    assert np.array_equal(whole[0].x, chunks[0].x)


def test_late_timers_do_not_add_up_over_the_layers(monkeypatch):
    late = 1e-3
    elapse = SimulatedCommunicator._elapse

    def oversleep(comm, seconds, label):
        return elapse(comm, seconds and seconds + late, label)

    monkeypatch.setattr(SimulatedCommunicator, "_elapse", oversleep)
    result, *_ = simulate("ps", "whole", 0.3, rounds=2, network=mpiddl.Network(0, 0))
    assert result.train_seconds == pytest.approx(2 * (0.3 + late))
    assert result.exposed_seconds == pytest.approx(2 * late)
