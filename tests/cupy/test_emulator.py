"""The emulator computes what NumPy does, and exposes the mistakes that a GPU would."""

from concurrent.futures import ThreadPoolExecutor

import cupy
import numpy as np
import pytest

from mpiddl.arrays import on_host
from mpiddl.devices import Cuda, cuda
from tests import device_checks as checks
from tests.cupy.emulator import streams

OPERATIONS = {
    "element-wise": lambda xp, x: x * 2 + 1,
    "half precision": lambda xp, x: x.astype("float16").astype("float32"),
    "reduction": lambda xp, x: x.reshape(30, -1).max(axis=1),
    "scan": lambda xp, x: xp.cumsum(x),
    "mask": lambda xp, x: x[x > 1],
    "argsort": lambda xp, x: x[xp.argsort(x)],
    "product": lambda xp, x: x.reshape(30, -1).T @ x.reshape(30, -1)[:, :7],
    "batched product": lambda xp, x: x.reshape(3, 10, -1) @ x.reshape(3, -1, 10),
    "broadcast product": lambda xp, x: x.reshape(3, 10, -1) @ x.reshape(100, -1),
}


@pytest.mark.parametrize("gpu", range(2))
@pytest.mark.parametrize("name", OPERATIONS)
def test_operation_equals_numpy(name, gpu):
    x = checks.vector("float32", 3000)
    with cupy.cuda.Device(gpu):
        found = OPERATIONS[name](cupy, cupy.asarray(x))
        checks.assert_same(found, OPERATIONS[name](np, x), exact=False)


def test_a_missing_synchronization_fails_a_check(monkeypatch):
    monkeypatch.setattr(Cuda, "synchronize", lambda self: None)
    with pytest.raises(AssertionError, match="Not equal to tolerance"):
        checks.check_compressor(cuda(0), "int8", checks.vector("float32", seed=99), exact=False)
    streams.run_all()


def test_a_stream_waits_for_another_only_through_an_event():
    x = cupy.zeros(1)
    cuda(0).synchronize()
    with cupy.cuda.Stream(non_blocking=True) as side:
        x += 1
        event = side.record()
        x += 1
    assert on_host(x) == 0
    cupy.cuda.get_current_stream().wait_event(event)
    assert on_host(x) == 1
    side.synchronize()
    assert on_host(x) == 2


def test_each_thread_has_its_own_default_stream():
    def read():
        with cupy.cuda.Stream.ptds:
            return on_host(x)

    x = cupy.zeros(1)
    cuda(0).synchronize()
    with cupy.cuda.Stream.ptds, ThreadPoolExecutor() as pool:
        x += 1
        assert pool.submit(read).result() == 0
        assert read() == 1


def test_a_misaligned_read_is_an_error_that_stays(monkeypatch):
    monkeypatch.setattr(streams, "errors", [])
    x = cupy.zeros(4, "float32")
    assert on_host(x[2:].view("float64") + 1) == 1
    x[1:3].view("float64") + 1
    for _ in range(2):
        with pytest.raises(cupy.cuda.runtime.CUDARuntimeError, match="MisalignedAddress"):
            cuda(0).synchronize()


def test_new_memory_is_not_zero():
    with cupy.cuda.using_allocator(None):
        assert np.isnan(on_host(cupy.empty(3))).all()


@pytest.mark.parametrize("dtype", checks.DTYPES)
def test_only_single_precision_flushes_subnormals(dtype):
    halved = cupy.full(1, np.finfo(dtype).tiny, dtype) / 2
    assert (on_host(halved) == 0) == (dtype == "float32")
