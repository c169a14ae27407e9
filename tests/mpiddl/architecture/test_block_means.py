"""Decoding by blocks: the same bits as whole vectors, less memory, and no override ignored."""

import tracemalloc
from math import inf

import numpy as np
import pytest

from mpiddl.architecture.messages import MessageAverage, received_message
from mpiddl.arrays import BLOCK_ENTRIES
from mpiddl.comm.simulated import Simulator
from mpiddl.compression import MessageKey, coding, compressors, direct
from mpiddl.compression.blocks import per_entry
from mpiddl.compression.channels import parse_channel
from mpiddl.compression.error_feedback import ErrorFeedback
from tests.mpiddl.bare_core import open_core

NAMES = "int8", "qsgd", "sign", "signs", "onebit", "terngrad", "natural", "dithering"
ODD_OPTIONS = "int8:37", "qsgd:3,bucket=37", "qsgd:1000,bucket=1500", "terngrad:bucket=37"
KEY = MessageKey(0, 0, 0)


def normal(*shape):
    return np.random.default_rng(0).standard_normal(shape, "float32")


def trained(text, updates):
    """Return the bytes of each rank's model after each round of `updates` (rounds, n, b)."""
    _, workers, size = updates.shape

    def train(comm, engine):
        core = open_core(text, size, comm, engine)
        models = []
        for update in updates[:, comm.rank]:
            core.replica.g[...] = update
            yield from core.take_step()
            models.append(core.replica.x.tobytes())
        yield from core.flush()
        return [*models, core.replica.x.tobytes()]

    return Simulator(workers).run(train)


@pytest.mark.parametrize("text", NAMES + ODD_OPTIONS)
@pytest.mark.parametrize("dtype", ["float32", "float64"])
def test_any_block_decodes_as_in_the_whole_vector(text, dtype):
    v = normal(5009).astype(dtype)
    state = parse_channel(text).open(v, KEY)
    decode = state._block_message(state.encode_message(v)).decoder(v)

    for start, stop in (0, 8), (8, 4104), (1496, 1504), (2056, 5009), (5008, 5009):
        block = np.empty(stop - start, dtype)
        decode(slice(start, stop), block)
        assert block.tobytes() == state.decompressed()[start:stop].tobytes()


@pytest.mark.parametrize("bucket", [1, 2, 5, 12])
def test_each_entry_gets_the_value_of_its_bucket(bucket):
    for stop in range(1, 30):
        for start in range(stop):
            found = per_entry(np.arange(30), bucket, slice(start, stop))
            assert (found == np.arange(start, stop) // bucket).all()


@pytest.mark.parametrize("bits", [2, 3, 4, 5])
@pytest.mark.parametrize("size", [1, 13, BLOCK_ENTRIES + 3])
def test_packed_numbers_are_their_bits_in_order(bits, size):
    numbers = np.random.default_rng(0).integers(2**bits, size=size, dtype="uint8")
    expected = np.unpackbits(numbers).reshape(size, 8)[:, -bits:].ravel()
    packed = np.empty_like(np.packbits(expected))
    coding.pack(numbers, bits, packed)
    assert np.array_equal(np.unpackbits(packed)[: expected.size], expected)
    assert np.array_equal(coding.unpack(packed, bits, size), numbers)


@pytest.mark.slow
@pytest.mark.parametrize("form", ["gather", "scatter"])
@pytest.mark.parametrize(
    "text",
    [
        "bsp / {} / int8:3001 / whole / sgd:1>adaptive:1",
        "bsp / {} / ef+qsgd:7,bucket=500 / whole / sgd:1",  # scaled to a contraction
        "ssp:1 / {} / ef+sign / whole / sgd:1",  # a payload outlives the next encoding
        "bsp / {} / diff+sign / whole / sgd:1",  # only the non-finite message is read by blocks
    ],
)
def test_training_by_blocks_equals_dense_decoding(form, text, monkeypatch):
    text = text.format(f"allreduce:reduce={form}")
    updates = normal(4, 3, 3 * BLOCK_ENTRIES + 50)
    updates[-1, 1, 7] = np.nan
    by_blocks = trained(text, updates)
    monkeypatch.setattr(direct, "MIN_BLOCKWISE_ENTRIES", inf)
    is_equal = trained(text, updates) == by_blocks  # too long for pytest to print
    assert is_equal


def mean_of_copies(state, v, out):
    """Encode `v`, and average its payload as if three ranks had sent it."""
    payload = state.encode_message(v)
    messages = (received_message(state, source, payload) for source in range(3))
    MessageAverage(3, is_adaptive=False)(messages, out)
    return out


def test_negative_zeros_average_to_zero_and_every_message_is_counted():
    v = np.full(direct.MIN_BLOCKWISE_ENTRIES, -0.0)
    state = parse_channel("sign").open(v, KEY)
    assert not np.signbit(mean_of_copies(state, v, np.empty_like(v))).any()
    assert state.message_counts == {0: 1, 1: 1, 2: 1}


@pytest.mark.slow
@pytest.mark.parametrize("text", ["int8", "qsgd:7,bucket=512", "ef+sign", "terngrad:bucket=256"])
@pytest.mark.parametrize("by_blocks", [True, False])
def test_a_mean_allocates_no_vector(text, by_blocks, monkeypatch):
    if not by_blocks:
        monkeypatch.setattr(direct, "MIN_BLOCKWISE_ENTRIES", inf)
    v = normal(16 * BLOCK_ENTRIES)
    state = parse_channel(text).open(v, KEY)

    tracemalloc.start()
    try:
        mean_of_copies(state, v, out=v)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert (peak < v.nbytes) == by_blocks


@pytest.mark.parametrize("name", NAMES)
def test_a_compressors_own_decoding_is_used(name):
    class Mine(compressors[name]):
        def error_bound(self, b):
            return compressors.parse("sign").error_bound(b)

        def decode(self, payload, out, key):
            out[...] = 5

    v = normal(direct.MIN_BLOCKWISE_ENTRIES)
    state = ErrorFeedback(Mine()).open(v, KEY)
    assert (mean_of_copies(state, v, np.empty_like(v)) == 5).all()
    assert np.array_equal(state.residual, v - 5)


def test_int8_restores_numpys_buffer_size():
    v = normal(direct.MIN_BLOCKWISE_ENTRIES)
    with np.errstate():
        np.setbufsize(4096)
        mean_of_copies(parse_channel("int8").open(v, KEY), v, out=v)
        assert np.getbufsize() == 4096
