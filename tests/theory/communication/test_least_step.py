"""The lower bound on step time holds for all schedules, and priority scheduling attains it."""

from itertools import permutations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from theory.communication.least_step import min_step_time

layer_times = st.lists(st.tuples(*[st.integers(0, 6)] * 3), min_size=1, max_size=4)


def prioritized(forward, backward, sent) -> int:
    """Return the step time if the ready layer nearest the input is always sent first."""
    ready = [sum(backward[layer:]) for layer in range(len(sent))]
    left, now, arrivals = list(sent), 0, list(ready)
    while any(left):
        waiting = [layer for layer in range(len(sent)) if left[layer] and ready[layer] <= now]
        if waiting:
            left[waiting[0]] -= 1
            arrivals[waiting[0]] = now + 1
        now += 1
    return forward_end(forward, arrivals)


def in_order(forward, backward, sent, latency, order) -> int:
    """Return the step time if each layer is sent as one message, in `order`."""
    now, arrivals = 0, [0] * len(sent)
    for layer in order:
        now = arrivals[layer] = max(now, sum(backward[layer:])) + latency + sent[layer]
    return forward_end(forward, arrivals)


def forward_end(forward, arrivals) -> int:
    now = 0
    for seconds, arrival in zip(forward, arrivals, strict=True):
        now = max(now, arrival) + seconds
    return now


@pytest.mark.slow
@given(layer_times)
def test_preemptive_priority_schedule_attains_the_bound(layers):
    forward, backward, sent = zip(*layers, strict=True)
    assert prioritized(forward, backward, sent) == min_step_time(forward, backward, sent)


@given(layer_times, st.integers(0, 3))
def test_no_order_of_whole_layers_beats_the_bound(layers, latency):
    forward, backward, sent = zip(*layers, strict=True)
    least = min_step_time(forward, backward, sent, latency)
    with_barrier = min_step_time(forward, backward, sent, latency, barrier=True)
    assert least <= with_barrier
    for order in permutations(range(len(sent))):
        assert in_order(forward, backward, sent, latency, order) >= least
        together = in_order([0] * len(sent), backward, sent, latency, order) + sum(forward)
        assert together >= with_barrier


def test_compute_bound_and_communication_bound_cases():
    assert min_step_time([1, 1], [2, 2], [0, 0]) == 6
    assert (
        min_step_time([1, 1], [2, 2], [3, 0]) == 6 + 3
    )  # the first layer is ready last, needed first
    assert min_step_time([1, 1], [2, 2], [0, 60]) == 60 + 3
    assert min_step_time([1, 1], [2, 2], [0, 60], barrier=True) == pytest.approx(60 + 3 + 1)
