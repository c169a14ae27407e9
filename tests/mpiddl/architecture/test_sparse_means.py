"""Means of sparse messages: the adaptive outer step, entries that stay zero, and memory."""

import tracemalloc

import numpy as np
import pytest

import mpiddl
from mpiddl.arrays import on_host
from mpiddl.comm.simulated import Simulator
from mpiddl.compression import MessageKey, coding, compressors
from mpiddl.compression.sparse import IndexedSparsifier
from mpiddl.layout import Layout
from mpiddl.problems.placement import OnDevice
from mpiddl.recipes import recipes
from mpiddl.schedule import schedules
from tests.fake_device import FakeDevice
from tests.mpiddl.bare_core import open_core

both_forms = pytest.mark.parametrize("form", ["gather", "scatter"])


def moved(updates, form, channel="topk:1.0", outer="adaptive:1", after_round=lambda core: None):
    """Return what the rounds of `updates` (rounds, n, b) subtract from the common model."""
    _, workers, size = updates.shape
    text = f"bsp / allreduce:reduce={form} / {channel} / whole / sgd:1>{outer}"

    def train(comm, engine):
        core = open_core(text, size, comm, engine)
        for update in updates[:, comm.rank]:
            core.replica.g[...] = update
            yield from core.take_step()
            after_round(core)
        return -core.replica.x

    models = Simulator(workers).run(train)
    assert len({model.tobytes() for model in models}) == 1
    return models[0]


def normal(*shape):
    return np.random.default_rng(0).standard_normal(shape, "float32")


@pytest.mark.slow
@both_forms
@pytest.mark.parametrize("channel", ["topk:1.0", "each*topk:1.0"])  # by index, and dense
@pytest.mark.parametrize("scale", [1, 1e-30, 1e15])
@pytest.mark.parametrize(
    ("values", "step"),
    [
        ([3, 3, 3, 3], 1),
        ([1, 1, 7, 7], 5 / 4),
        ([4, 0, 0, 0], 2),
        ([9, -8, 9, -8], 2),
        ([1, -1, 1, -1], 2),
        ([0, 0, 0, 0], 2),
    ],
)
def test_the_step_is_between_1_and_the_root_of_n(form, channel, scale, values, step):
    updates = scale * np.outer(values, np.ones(9))[None]
    expected = step * updates[0].mean(axis=0)
    np.testing.assert_allclose(moved(updates, form, channel), expected, rtol=1e-5)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("local:2 / allreduce / identity / whole / sgd:1>adaptive:1", "does not collect"),
        ("local:2 / ps / int8 / whole / sgd:1>adaptive:1", "does not collect"),
        ("local:2 / gossip:ring / int8 / whole / sgd:1>adaptive:1", "does not collect"),
        ("local:2 / allreduce / int8 / whole / adaptive:1", "as the outer optimizer"),
    ],
)
def test_the_step_is_refused_where_it_cannot_be_computed(text, message):
    with pytest.raises(mpiddl.ConfigurationError, match=message):
        mpiddl.Variant.parse(text).check(mpiddl.problem("iso", 4), 4)


@pytest.mark.parametrize("inner", ["sign", "onebit", "int8"])
@pytest.mark.parametrize("ratio", [0.06, 0.6, 1.0])  # Elias-Fano coding, a bitmap, all entries
@pytest.mark.parametrize("count", [0, 1, 7])
def test_zeros_stay_zero(inner, ratio, count):
    v, out = np.zeros((2, 500))
    v[100 : 100 + 50 * count : 50] = normal(count)
    compressor, key = compressors.parse(f"topk:{ratio}*{inner}"), MessageKey(0, 0, 0)
    payload = np.empty(compressor.wire_format(v.size, v.dtype).nbytes, "uint8")
    assert compressor.encode(v, payload, key) == payload.size
    compressor.decode(payload, out, key)
    assert np.array_equal(np.sign(out), np.sign(v))
    if inner == "sign":
        assert np.abs(out).sum() == pytest.approx(np.abs(v).sum())


@both_forms
def test_a_repeated_entry_counts_once(form):
    updates = np.zeros((1, 3, 300))
    updates[..., [150, 160]] = 2, -2
    assert np.array_equal(moved(updates, form, "ef+topk:0.1*sign"), updates[0, 0])


@pytest.mark.slow
@both_forms
@pytest.mark.parametrize("channel", ["ef:0.7+topk:0.1*sign", "topk:0.2*qsgd:4", "ef+threshold:1"])
def test_adding_by_index_equals_dense_decoding(form, channel, monkeypatch):
    by_index = moved(normal(3, 3, 200), form, channel, "sgd:2")
    monkeypatch.setattr(IndexedSparsifier, "_decodes_by_index", False)
    assert np.array_equal(moved(normal(3, 3, 200), form, channel, "sgd:2"), by_index)


@pytest.mark.parametrize("spacing", [5, 17, 129, 257, 40_000, 70_000])
def test_long_and_short_lists_of_indices_are_coded_alike(spacing, monkeypatch):
    count = 2 * coding.MAX_BROADCAST
    size = count * spacing
    chosen = np.sort(np.random.default_rng(0).choice(size, count, replace=False))
    packed = np.empty(coding.index_nbytes(size, count), "uint8")
    coding.write_indices(chosen, size, packed)
    assert np.array_equal(coding.read_indices(packed, size, count), chosen)
    monkeypatch.setattr(coding, "MAX_BROADCAST", count)
    assert np.array_equal(coding.read_indices(packed, size, count), chosen)


@pytest.mark.slow
@both_forms
@pytest.mark.parametrize("by_index", [True, False])
def test_a_worker_holds_little_more_than_its_residual(form, by_index, monkeypatch):
    monkeypatch.setattr(IndexedSparsifier, "_decodes_by_index", by_index)
    updates, held = normal(2, 4, 100_000), []

    def measure(core):
        held.append(tracemalloc.get_traced_memory()[0])

    tracemalloc.start()
    try:
        moved(updates, form, "ef+topk:0.06*sign", after_round=measure)
    finally:
        tracemalloc.stop()
    vectors = held[3] / updates[0].nbytes - 6  # the replica has four, each optimizer's scratch one
    assert (vectors < 1.6) == by_index


@pytest.mark.slow
@pytest.mark.parametrize("name", ["adaptive_loco_4", "adaptive_loco_16"])
def test_a_device_takes_the_same_steps(name):
    problem = mpiddl.problem("iso", 3, 0, d=900)
    host, device = (
        on_host(mpiddl.simulate(mpiddl.Run(recipes[name](), placed, 2))[0].x)
        for placed in (problem, OnDevice(problem, FakeDevice()))
    )
    np.testing.assert_allclose(device, host, rtol=1e-9)


def test_a_large_layer_is_split_on_request():
    layout = Layout(("a", "b", "c"), ((25,), (4,), (5,)))
    plan = schedules.parse("fused:40B,split=yes").plan(layout, 4)
    assert [bucket.size for bucket in plan.buckets] == [8, 8, 9, 9]
    assert [bucket.index for bucket in plan.overlapping(0)] == [0, 1, 2]
    with pytest.raises(mpiddl.ConfigurationError, match="split=yes or split=no"):
        schedules.parse("fused:40B,split=2")
