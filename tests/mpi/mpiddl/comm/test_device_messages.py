"""Device arrays under MPI, on the mock device of tests/fake_device.py."""

from types import SimpleNamespace

import numpy as np
import pytest
from mpi4py import MPI

import mpiddl
from mpiddl.comm import cuda
from mpiddl.comm.engine import Engine
from mpiddl.comm.mpi import MPICommunicator
from mpiddl.errors import BufferMismatch, ConfigurationError
from tests.fake_device import FakeDevice

pytestmark = pytest.mark.mpi(min_size=2)


def exchange(comm, x, y):
    receive = comm.irecv(y, (comm.rank - 1) % comm.size)
    yield [comm.isend(x, (comm.rank + 1) % comm.size), receive]
    return receive.nbytes


@pytest.fixture(params=["staged", "direct"])
def comm(request, monkeypatch):
    monkeypatch.setenv("MPIDDL_CUDA_AWARE", "1")  # the fake device's memory is on the host
    with MPICommunicator(staging=request.param, chunk_bytes=64) as ours:
        yield ours


@pytest.mark.parametrize("size", [0, 5, 100])  # the last in chunks
def test_device_arrays_are_transferred(comm, size):
    device = FakeDevice()
    x, y = device.array(np.arange(size) + comm.rank), device.array(np.zeros(size + 2))
    x *= 2  # a kernel that is still running
    assert Engine(comm).run(exchange(comm, x, y)) == 4 * size
    expected = 2 * (np.arange(size) + (comm.rank - 1) % comm.size)
    assert y.get().tolist() == [*expected, 0, 0]
    assert comm.traffic.staged_bytes == (8 * size if comm.staging == "staged" else 0)
    comm.check_traffic()


def test_the_stream_is_synchronized_before_mpi_reads(comm):
    device = FakeDevice()
    x = device.array([1, 2])
    x += 1
    request = comm.isend(x, (comm.rank + 1) % comm.size)
    assert device.log[-1] == "synchronize"
    assert device.log.count("synchronize") == 1
    Engine(comm).run(receive(comm))
    assert request.done or comm.traffic.sent.messages == 1


def receive(comm):
    y = np.zeros(2, np.float32)
    yield comm.irecv(y, (comm.rank - 1) % comm.size)
    assert y.tolist() == [2, 3]


def test_missing_synchronization_gives_wrong_values():
    """Negative control of the fake device."""
    device = FakeDevice()
    device.synchronize = lambda: None
    with MPICommunicator() as comm:
        y = np.zeros(2, np.float32)
        Engine(comm).run(exchange(comm, device.array([1, 2]), y))
        assert y.tolist() == [77, 77]


def test_mixing_host_and_device_arrays_is_rejected(comm):
    device = FakeDevice()
    x, y = device.array([1, 2]), np.ones(2, np.float32)
    for pair in ((x, y), (y, x)):
        with pytest.raises(BufferMismatch, match="one device"):
            comm.add(*pair)
    assert comm.add(x, x).done
    assert x.get().tolist() == [2, 4]


@pytest.mark.enough(3)
def test_direct_needs_a_cuda_aware_mpi_on_every_rank(monkeypatch):
    monkeypatch.setenv("MPIDDL_CUDA_AWARE", str(int(MPI.COMM_WORLD.rank != 1)))
    with MPICommunicator() as comm:
        assert comm.staging == "staged"
    with pytest.raises(ConfigurationError, match="no CUDA support on rank 1: omit staging"):
        MPICommunicator(staging="direct")


@pytest.mark.parametrize(
    ("answer", "kinds", "aware"),
    [(True, "mpi", True), (False, "cuda", False), (None, "cuda", True), (None, "cuda:host", False)],
)
def test_the_query_takes_precedence_over_memory_kinds(monkeypatch, answer, kinds, aware):
    monkeypatch.setattr(cuda, "_query", lambda: answer)
    monkeypatch.setattr(cuda, "_memory_kinds", lambda: {kinds})
    monkeypatch.setattr(MPI, "get_vendor", lambda: ("Open MPI", (5, 0, 0)))
    assert cuda.cuda_aware() is aware
    monkeypatch.setattr(MPI, "get_vendor", lambda: ("Open MPI", (4, 1, 6)))
    assert not cuda.cuda_aware()


@pytest.mark.parametrize("supported", [0, 1])
def test_mpich_is_not_asked_with_the_function_that_may_abort(monkeypatch, supported):
    def query(kind, answer):
        answer.contents.value = supported if kind == 0 else -1

    mpich = SimpleNamespace(MPIX_GPU_query_support=query, MPIX_Query_cuda_support=pytest.fail)
    open_mpi = SimpleNamespace(MPIX_Query_cuda_support=lambda: supported)
    for library in (mpich, open_mpi):
        monkeypatch.setattr(cuda.ctypes, "CDLL", lambda _, library=library: library)
        assert cuda._query() is bool(supported)


@pytest.mark.enough(2)
def test_integers_and_extremes_on_a_device(comm):
    x = FakeDevice().array([100, comm.rank], np.int8)
    for op, expected in ("sum", [100 * comm.size, comm.size - 1]), ("max", [100, comm.size - 1]):
        assert mpiddl.allreduce(x, comm, op, "auto").get().tolist() == expected


@pytest.mark.enough(2)
def test_the_remedy_for_a_wrong_dtype_works_on_a_device(comm):
    x = FakeDevice().array([1, 2], np.float16)
    with pytest.raises(BufferMismatch, match=r"pass x\.astype\(float\)"):
        mpiddl.allreduce(x, comm)
    assert mpiddl.allreduce(x.astype(float), comm, "mean").get().tolist() == [1, 2]


@pytest.mark.enough(2)
def test_the_native_allreduce_names_the_device_as_the_cause(comm):
    with pytest.raises(BufferMismatch, match=r"only NumPy arrays.*allreduce:auto"):
        comm.iallreduce(FakeDevice().array([1, 2]))
