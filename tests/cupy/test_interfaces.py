"""CuPy arrays in MPI messages, in a Trainer and its checkpoints, and through DLPack."""

import runpy
import sys
from contextlib import nullcontext
from types import SimpleNamespace

import cupy
import numpy as np

import mpiddl
from mpiddl.comm.engine import Engine
from mpiddl.comm.guard import guard
from mpiddl.comm.mpi import MPICommunicator
from mpiddl.devices import select
from tests.cupy.mock_runtime import counted, events
from tests.launcher import ROOT, launch

STREAM = 4096


def exchange(comm):
    x, y = cupy.asarray([7.0, comm.rank]), cupy.empty(2)
    with counted():
        x += 0
        sent = comm.isend(x, 1 - comm.rank, 1)
    kinds = ["launch", *["download"] * (comm.staging == "staged"), "synchronize"]
    assert events == [(kind, comm.rank, STREAM) for kind in kinds], events
    y.fill(-1)  # the receive must not overtake this
    yield comm.irecv(y, 1 - comm.rank, 1)
    yield sent
    assert y.tolist() == [7, 1 - comm.rank]


def on_each_rank():
    with guard(), select("cuda").on_stream(STREAM):
        for staging in ("staged", "direct"):
            with MPICommunicator(staging=staging) as comm:
                Engine(comm).run(exchange(comm))


def test_two_ranks_take_two_gpus_and_synchronize_their_streams_for_a_send():
    program = "from tests.cupy import emulator, test_interfaces as t; t.on_each_rank()"
    job = launch(2, ["-c", program], extra={"MPIDDL_CUDA_AWARE": "1"})  # the memory is the host's
    assert job.code == 0, job.all


def test_trainer_saves_and_loads_cupy_arrays(tmp_path):
    variant = "bsp / allreduce / efg+qsgd:4 / whole / adamw:0.1"
    with cupy.cuda.Device(1), mpiddl.Trainer(cupy.ones(1000), variant) as t:
        with counted() as found:
            t.step(cupy.ones(1000))
        assert found["uploaded"] <= 8  # a scalar at most
        assert {gpu for _, gpu, _ in events} == {1}
        t.params.set(np.arange(1000.0))
        t.save(tmp_path)
    with mpiddl.Trainer(cupy.empty(1000), variant) as t:
        t.load(tmp_path)
        assert (t.steps, t.params.device.id, t.params.tolist()) == (1, 0, [*range(1000)])


class CudaTensor:
    """Stands in for a PyTorch tensor on GPU 1, which cannot be created without a driver."""

    is_cpu, is_cuda, layout, dtype = False, True, "strided", "float64"
    device = SimpleNamespace(type="cuda", index=1)

    def __init__(self, array):
        self.array, self.__dlpack_device__ = array, array.__dlpack_device__

    def detach(self):
        return self

    def __dlpack__(self, **options):
        self.consumer_stream = options["stream"]
        return self.array.__dlpack__(**options)


def test_tensors_are_viewed_without_a_copy_on_pytorchs_stream(monkeypatch):
    stream = SimpleNamespace(device=CudaTensor.device, cuda_stream=STREAM)
    torch = SimpleNamespace(Tensor=object, device=object, strided="strided", bfloat16="bfloat16")
    entered = []
    pooled = select("cuda:1").namespace.empty(3)
    select("cuda:0")

    class Storage:
        def __init__(self, nbytes, device):
            assert (nbytes, device.index) == (pooled.nbytes, 1)

        def data_ptr(self):
            return pooled.data.ptr

    torch.UntypedStorage = Storage
    torch.cuda = SimpleNamespace(
        Stream=SimpleNamespace,
        stream=nullcontext,
        current_stream=lambda device: stream,
        device=lambda device: nullcontext(entered.append(device.index)),
    )
    monkeypatch.setitem(sys.modules, "torch", torch)
    tensors = runpy.run_path(str(ROOT / "mpiddl_extras/pytorch/tensors.py"))
    with tensors["on_stream"](CudaTensor.device), counted():
        tensor = CudaTensor(cupy.empty(3))
        array = tensors["as_array"](tensor)
        array += 1
    assert (array.data.ptr, tensor.consumer_stream) == (pooled.data.ptr, STREAM)
    assert events == [("launch", 1, STREAM)]
    assert entered == [1]  # PyTorch has a current GPU of its own
