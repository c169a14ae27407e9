"""Compressors hold no vector that they do not need, and send the same bits without it."""

import tracemalloc

import numpy as np
import pytest

from mpiddl.comm.simulated import Simulator
from mpiddl.compression import MessageKey, bitmap_topk, decode_into_one_buffer
from mpiddl.compression.channels import parse_channel
from mpiddl.compression.direct import open_compressor
from mpiddl.compression.topk import TopK
from tests.mpiddl.bare_core import open_core

pytestmark = pytest.mark.slow
KEY = MessageKey(seed=0, sender=0, bucket=0, senders=2)
ENTRIES = 2**18 + 5


class TopKByIndices(TopK):
    """A subclass takes the general path."""


def vector(kind, dtype):
    rng = np.random.default_rng(0)
    v = rng.normal(size=ENTRIES).astype(dtype)
    if kind == "few values":
        return v.round()
    if kind == "many ties":
        return v.round(3)
    if kind == "mostly zeros":
        v *= rng.random(ENTRIES) < 0.297
    if kind == "not finite":
        v[::3] = np.nan
        v[1::7] = -np.inf
    if kind == "misleading sample":
        v[:: ENTRIES // bitmap_topk.SAMPLE_SIZE | 1] *= 100
    return v


@pytest.mark.parametrize(("ratio", "dtype"), [(0.3, "f4"), (0.64, "f8"), (0.999, "f4"), (1, "f4")])
@pytest.mark.parametrize(
    "kind", ["normal", "few values", "many ties", "mostly zeros", "not finite", "misleading sample"]
)
def test_top_k_by_blocks_sends_and_decodes_the_same_bits(kind, ratio, dtype, monkeypatch):
    monkeypatch.setattr(bitmap_topk, "MIN_ENTRIES", ENTRIES)
    v = vector(kind, dtype)
    ours, general = (open_compressor(cls(ratio), v, KEY) for cls in (TopK, TopKByIndices))
    assert np.array_equal(ours.encode_message(v), general.encode_message(v))
    assert np.array_equal(ours.decompressed().view("u1"), general.decompressed().view("u1"))
    if kind != "misleading sample":
        assert bitmap_topk.find_cutoff(v, TopK(ratio).count(v.size))


def vectors_held(channel, messages, has_one_buffer=True):
    """Return the final and the peak memory of sending and receiving, in vectors."""
    v = np.random.default_rng(0).standard_normal(2**21, "float32")
    parsed = parse_channel(channel)
    tracemalloc.start()
    state = parsed.open(v, KEY)
    if has_one_buffer:
        decode_into_one_buffer(state)
    for _ in range(messages):
        state.decode_message(1, state.encode_message(v))
    held = np.array(tracemalloc.get_traced_memory()) / v.nbytes
    tracemalloc.stop()
    return held


def test_error_feedback_holds_a_residual_and_one_decoded_vector():
    assert max(vectors_held("ef+sign", 2)) < 2.25
    assert max(vectors_held("mc+sign", 2)) < 3.25  # with a velocity; it also decodes what it sends
    assert max(vectors_held("mc+sign", 2, has_one_buffer=False)) > 4


def test_a_warm_up_holds_no_indices_of_a_dense_stage_and_no_earlier_stage(monkeypatch):
    channel = "mc:mask=yes+warmup:2,steps=1,by=64*topk:0.01"
    final, peak = vectors_held(channel, 4)
    assert final < 3.1  # the residual, the velocity and a decoded vector
    assert peak < 4.1  # also 64 % of the entries, and blocks

    monkeypatch.setattr(TopK, "_works_by_blocks", lambda self, v: False)
    assert max(vectors_held(channel, 2)) > 6


def test_an_all_gather_after_a_warm_up_holds_as_much_as_one_without(monkeypatch):
    def held(compressor):
        def rank(comm, engine):
            core = open_core(f"bsp / allreduce:ring / mc+{compressor}", ENTRIES, comm, engine)
            for _ in range(6):
                core.replica.g[...] = vector("normal", "f4")
                yield from core.take_step()
            return core

        tracemalloc.start()
        cores = Simulator(3).run(rank)
        nbytes, _ = tracemalloc.get_traced_memory()
        tracemalloc.stop()
        return nbytes / len(cores) / (4 * ENTRIES)

    held("warmup:1*topk:0.01")  # lazy imports
    plain = held("topk:0.01")
    assert plain < 4 + 3 + 1 + 0.2  # the replica, the channel, and two optimizers' scratch blocks
    assert held("warmup:1*topk:0.01") < plain + 0.2

    monkeypatch.setattr("mpiddl.architecture.means.last_capacity", lambda state: state.capacity)
    assert held("warmup:1*topk:0.01") > plain + 2
    monkeypatch.setattr("mpiddl.architecture.means.decode_into_one_buffer", lambda state: None)
    assert held("topk:0.01") > plain + 0.9
