"""The step simulator against closed forms, worked examples and limiting cases."""

from itertools import pairwise

import pytest

from bench.perfmodel.models import MODELS, workload
from bench.perfmodel.step import predict_step, transfer_end
from bench.perfmodel.workload import ITEMSIZE, Layer, Workload
from mpiddl.schedule import schedules
from mpiddl_extras.planning.model.transfers import SerialTransfers
from tests.cost import lines_executed

KNOWN = {  # arrays, entries, GFLOP of a forward pass of one sample: as published
    "resnet50": (161, 25_557_032, 8.18),
    "resnet101": (314, 44_549_160, 15.6),
    "inception3": (284, 23_834_568, 11.43),
    "vgg16": (32, 138_357_544, 30.94),
    "bert_base": (206, 110_111_042, 14.10),
    "bert_large": (398, 336_232_258, 43.20),
    "gpt2": (148, 124_439_808, 291.6),
}
# Backward 1, 1, 2 s from last to first; forward half of it. 4, 0 and 8 bytes.
SMALL = Workload(
    "small", 1, 6.0, (Layer("a", (2,), 2.0), Layer("b", (0,), 1.0), Layer("c", (1,), 1.0))
)


def timed_step(model, schedule, operation, priority=False, overlap_forward=False, **more):
    plan = schedules.parse(schedule).plan(model.layout, ITEMSIZE)
    return predict_step(
        model,
        plan,
        SerialTransfers(operation, **more),
        priority=priority,
        overlap_forward=overlap_forward,
    )


def test_models_have_their_published_shapes():
    assert set(MODELS) == set(KNOWN)
    for name, (arrays, entries, gflop) in KNOWN.items():
        model = workload(name)
        assert (len(model.layers), model.layout.size) == (arrays, entries), name
        assert model.flop / 1e9 == pytest.approx(gflop, rel=1e-3), name
        assert model.forward.sum() + model.backward.sum() == pytest.approx(model.seconds)
        assert all(later <= earlier for earlier, later in pairwise(model.ready_times)), name
    base = workload("bert_base")  # the embedding that decodes is a fifth of it and ready last
    assert base.layer_sizes[0] / base.layer_sizes.sum() == pytest.approx(0.21, abs=0.01)


def test_messages_overlap_the_backward_pass_and_the_rest_is_exposed():
    free = timed_step(SMALL, "layerwise", lambda size: 0 * size)
    assert (free.seconds, free.exposed_seconds) == (6.0, 0.0)
    whole = timed_step(SMALL, "whole", lambda size: size)
    assert (whole.seconds, whole.exposed_seconds) == (6.0 + 12, 12.0)
    layers = timed_step(SMALL, "layerwise", lambda size: size)  # c from 1 to 5, b, a from 5 to 13
    assert [span for _, span in layers.messages] == [(1.0, 5.0), (5.0, 5.0), (5.0, 13.0)]
    assert layers.exposed_seconds == 13 - 4
    start = timed_step(SMALL, "layerwise", lambda size: 0 * size + 3)  # only starts: 1, 4, 7, 10
    assert start.exposed_seconds == 10 - 4


def test_a_layer_of_no_bytes_and_no_time_changes_nothing():
    without = Workload("less", 1, 6.0, (Layer("a", (2,), 3.0), Layer("c", (1,), 1.0)))
    more = Workload("more", 1, 6.0, (*without.layers[:1], Layer("b", (0,), 0.0), without.layers[1]))
    for schedule in ("whole", "layerwise", "fused:8B"):
        one, other = (timed_step(model, schedule, lambda size: size) for model in (without, more))
        assert one.seconds == other.seconds


def test_bus_contention_lasts_until_the_backward_pass_ends():
    assert transfer_end(0.0, 1.0, 4.0, 2.0) == 2.5  # half of it in 2 s, the rest in 0.5 s
    assert transfer_end(0.0, 1.0, 2.0, 2.0) == 2.0
    assert transfer_end(3.0, 1.0, 4.0, 2.0) == 4.0
    slow = timed_step(SMALL, "layerwise", lambda size: size, busy_cost=lambda size: 2 * size)
    assert slow.messages[0][1] == (1.0, 4 + (1 - 3 / 8) * 4)
    assert (
        timed_step(
            SMALL, "whole", lambda size: size, busy_cost=lambda size: 9 * size
        ).exposed_seconds
        == 12
    )


def test_priority_and_crossing_let_the_first_layers_begin_earlier():
    model = Workload("even", 1, 12.0, tuple(Layer(name, (1,), 1.0) for name in "abcd"))
    slow = {"operation": lambda size: size, "schedule": "layerwise"}
    plain = timed_step(model, **slow)
    overlap_forward = timed_step(model, **slow, overlap_forward=True, priority=True)
    assert [span[0].start for span in sorted(overlap_forward.messages, key=lambda one: one[1])] == [
        *(3, 1, 0, 2)
    ]
    assert plain.exposed_seconds == 2 + 16 - 8
    assert (
        overlap_forward.exposed_seconds == 18 - 8 - 2
    )  # the last to come is c: a and b are read before
    assert (
        timed_step(model, **slow, overlap_forward=True).exposed_seconds == 10
    )  # first in, first out: a is last


def test_encoding_delays_the_following_layers():
    coded = {"encode": lambda size: 0 * size + 1, "decode": lambda size: 0 * size + 0.5}
    found = timed_step(SMALL, "layerwise", lambda size: 0 * size, **coded)
    assert found.compute_seconds == 6 + 3 + 1.5
    assert found.exposed_seconds == 0
    assert [begin for _, (begin, _) in found.messages] == [2, 4, 7]


def test_a_step_of_the_largest_model_is_cheap():
    model = workload("bert_large")
    lines = lines_executed(lambda: timed_step(model, "layerwise", lambda size: 1e-4 + size / 1e9))
    assert lines < 200_000
