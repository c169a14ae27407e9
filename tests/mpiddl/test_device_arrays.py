"""Collectives and compressors keep device arrays on the device."""

import numpy as np
import pytest

from mpiddl.comm.collectives import allgathers, allreduces
from mpiddl.comm.simulated import Simulator
from mpiddl.compression import MessageKey, compressors
from mpiddl.compression.draws import device_draws
from mpiddl.compression.sign import ScaledSign
from mpiddl.compression.wire import WireFormat
from tests.device_cases import COMPRESSORS
from tests.fake_device import FakeDevice

NAMES = sorted(set(allreduces) - {"native"})


@pytest.mark.parametrize("n", [1, 2, 3, 4])
@pytest.mark.parametrize("name", NAMES)
def test_all_reduce_stays_on_the_device(name, n):
    device = FakeDevice()
    vectors = [device.array(np.arange(10.0) * (rank + 1), np.float64) for rank in range(n)]
    Simulator(n).run(lambda comm, _: allreduces[name](comm, vectors[comm.rank]))
    for vector in vectors:
        np.testing.assert_array_equal(vector.get(), np.arange(10.0) * (n * (n + 1) // 2))


@pytest.mark.parametrize("name", sorted(allgathers))
def test_allgather_stays_on_the_device(name):
    device = FakeDevice()
    mine = [device.array([7] * rank, np.uint8) for rank in range(3)]
    tables = [device.array(np.zeros((3, 4)), np.uint8) for _ in range(3)]
    Simulator(3).run(lambda comm, _: allgathers[name](comm, mine[comm.rank], tables[comm.rank]))
    for table in tables:
        assert table.get().tolist() == [[0, 0, 0, 0], [7, 0, 0, 0], [7, 7, 0, 0]]


SHAPES = (5, 5), (12,)


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("name", COMPRESSORS)
@pytest.mark.parametrize("dtype", [np.float32, np.float64])
@device_draws()
def test_compressors_stay_on_the_device_and_match_the_host(name, dtype):
    method, key, device = (
        compressors.parse(name).for_shapes(SHAPES),
        MessageKey(0, 0, 0),
        FakeDevice(),
    )
    v = np.random.default_rng(0).standard_normal(37).astype(dtype)
    payload, received = (
        np.zeros(method.wire_format(v.size, v.dtype).nbytes, np.uint8),
        np.zeros_like(v),
    )
    there, out = device.array(payload, np.uint8), device.array(received, dtype)
    used = method.encode(v, payload, key)
    assert method.encode(device.array(v, dtype), there, key) == used
    method.decode(there[:used], out, key)
    method.decode(payload[:used], received, key)
    np.testing.assert_array_equal(there.get(), payload)
    np.testing.assert_array_equal(out.get(), received)


def test_misaligned_read_is_detected(monkeypatch):
    def wire_format(self, b, dtype):
        return WireFormat(bits=("uint8", -(-b // 8)), scale=(dtype, 1))

    monkeypatch.setattr(ScaledSign, "wire_format", wire_format)
    with pytest.raises(ValueError, match="misaligned address: a device reads float64"):
        test_compressors_stay_on_the_device_and_match_the_host("sign", np.float64)


def received(line, v):
    """Return `v` after a round trip through all-reduce compression on one rank."""
    rounds = line.average(v)
    asked = next(rounds)
    while True:
        try:
            asked = rounds.send(asked)
        except StopIteration as stop:
            return stop.value


@pytest.mark.parametrize("name", ["powersgd:1", "gradiveq:1,every=2", "countsketch:0.2"])
@pytest.mark.parametrize("dtype", [np.float32, np.float64])
@device_draws()
def test_compressor_reductions_stay_on_the_device(name, dtype):
    method, key, device = compressors.parse(name), MessageKey(0, 0, 0), FakeDevice()
    v = np.random.default_rng(0).standard_normal((3, 37)).astype(dtype)
    there = method.open(device.array(v[0], dtype), key, contractive=False)
    here = method.open(v[0], key, contractive=False)
    for vector in v:
        found = received(there, device.array(vector, dtype)).get()
        np.testing.assert_array_equal(found, received(here, vector))
        np.testing.assert_array_equal(there.decompressed().get(), here.decompressed())
