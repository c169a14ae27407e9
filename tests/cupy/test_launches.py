"""Launches, host synchronizations and uploads for 25 million entries; ``-s`` prints them."""

import cupy
import numpy as np
import pytest

from mpiddl.arrays import block_slices
from mpiddl.compression import MessageKey, compressors
from mpiddl.compression.channels import parse_channel
from mpiddl.optim import optimizers, sgd
from tests.cupy.emulator import counting_only
from tests.cupy.mock_runtime import MAX_LIVE_BYTES, counted
from tests.mpiddl.architecture.test_block_means import mean_of_copies

SIZE = 25_000_000


@counting_only()
def check_limits(text, size=SIZE, dtype="float32"):
    """Count one optimizer step, or one encode and one decode together."""
    x, v = cupy.empty(size, dtype), cupy.empty(size, dtype)
    if text.partition(":")[0] in optimizers:
        optimizer = optimizers.parse(text).open(x, (slice(0, size),))
        with counted() as found:
            optimizer.apply(x, v, 0)
    else:
        compressor, key = compressors.parse(text), MessageKey(0, 0, 0)
        payload = cupy.empty(compressor.wire_format(size, dtype).nbytes, "uint8")
        with counted() as found:
            compressor.decode(payload[: compressor.encode(v, payload, key)], x, key)
    print(text, size, dtype, {name: found[name] for name in ("launch", "synchronize", "uploaded")})
    assert 0 < found["launch"] <= 30
    assert found["synchronize"] == 0
    assert found["uploaded"] == found["download"] == 0


@pytest.mark.parametrize(("size", "dtype"), [(SIZE, "float32"), (SIZE + 1, "float64")])
@pytest.mark.parametrize(
    "text",
    "sgd:0.1 momentum:0.1 adam:0.1 adamw:0.1 lamb:0.1 fp16 int8 sign qsgd:4 qsgd:3 qsgd:127 "
    "topk:0.01 topk:0.5 terngrad natural randk:0.01".split(),
)
def test_limits(text, size, dtype):
    check_limits(text, size, dtype)


@pytest.mark.parametrize("text", ["int8", "qsgd:7,bucket=512", "ef+sign", "terngrad:bucket=256"])
def test_a_longer_mean_takes_no_more_launches(text):
    @counting_only()
    def launches(size):
        v = cupy.empty(size, "float32")
        state = parse_channel(text).open(v, MessageKey(0, 0, 0))
        with counted() as found:
            mean_of_copies(state, v, out=v)
        assert found["synchronize"] == 0
        return found["launch"]

    assert 0 < launches(SIZE // 2) <= launches(SIZE // 20)


def test_cache_blocking_would_exceed_the_limit(monkeypatch):
    monkeypatch.setattr(sgd, "block_slices_of", lambda x: block_slices(x.size))
    with pytest.raises(AssertionError, match="191 <= 30"):
        check_limits("sgd:0.1")


def test_uploads_and_implicit_synchronizations_are_counted():
    with counted() as found:
        cupy.flatnonzero(cupy.asarray(np.zeros(100)))
    assert (found["uploaded"], found["synchronize"]) == (800, 1)


@counting_only()
def test_allocations_are_capped():
    with pytest.raises(cupy.cuda.runtime.CUDARuntimeError, match="MemoryAllocation"):
        cupy.empty(MAX_LIVE_BYTES + 1, "uint8")
