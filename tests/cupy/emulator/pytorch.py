"""CPU tensors as CUDA tensors, which PyTorch cannot create without a driver.

Inside `emulated_cuda()`, mpiddl sees tensors as CuPy arrays, and this module's streams and pool as
PyTorch's. An operation of PyTorch first completes the work on its current stream and on no other,
so work that mpiddl has queued elsewhere is missing from its result. Reading a number from a tensor
is counted as "item".
"""

import sys
import threading
from contextlib import ExitStack, contextmanager, nullcontext
from dataclasses import dataclass
from types import SimpleNamespace
from unittest.mock import patch

import cupy
import numpy as np
import torch
from torch.utils._python_dispatch import TorchDispatchMode

from mpiddl.system.extras import LIBRARY_PREFIXES
from mpiddl_extras.pytorch import tensors
from tests.cupy.emulator import streams
from tests.cupy.mock_runtime import counts

HOST_READS = torch.ops.aten._local_scalar_dense.default, torch.ops.aten.equal.default

pool = cupy.cuda.MemoryPool()
_thread = threading.local()


@dataclass(frozen=True)
class Stream:
    cuda_stream: int
    device = torch.device("cuda", 0)

    def synchronize(self):
        assert not streams.synchronize(self.cuda_stream)


def current_stream(device=None):
    return getattr(_thread, "stream", Stream(0))


@contextmanager
def use_stream(stream):
    previous = current_stream()
    _thread.stream = stream
    try:
        yield
    finally:
        _thread.stream = previous


class _Storage:
    def __init__(self, nbytes, device):
        self.memory = pool.malloc(nbytes)

    def data_ptr(self):
        return self.memory.ptr


class _Owner:
    """Keeps a tensor's memory until the work that was queued during its life is done."""

    def __init__(self, host):
        self.host = host
        self.pending = streams.find(current_stream().cuda_stream).pending

    def __del__(self):
        self.pending.append(self.host.view)


def _as_array(tensor):
    host = tensor.detach().numpy()
    memory = cupy.cuda.UnownedMemory(tensor.data_ptr(), host.nbytes, _Owner(host), 0)
    return cupy.ndarray(host.shape, host.dtype, cupy.cuda.MemoryPointer(memory, 0), host.strides)


def _from_dlpack(array):
    exported = SimpleNamespace(owner=array, __array_interface__=array.__cuda_array_interface__)
    return torch.from_numpy(np.asarray(exported))


class _InStreamOrder(TorchDispatchMode):
    def __torch_dispatch__(self, operation, types, args=(), kwargs=None):
        counts["item"] += operation in HOST_READS
        if not operation.is_view:
            assert not streams.find(current_stream().cuda_stream).run()
        return operation(*args, **(kwargs or {}))


def _is_cuda(tensor):
    """Only mpiddl is told so: PyTorch would call the driver."""
    return sys._getframe(1).f_globals["__name__"].startswith(LIBRARY_PREFIXES)


def _tolist(tensor):
    counts["item"] += 1
    return torch._C.TensorBase.tolist(tensor.clone())


@contextmanager
def emulated_cuda():
    cuda = SimpleNamespace(current_stream=current_stream, stream=use_stream, device=nullcontext)
    replaced = {"cuda": cuda, "UntypedStorage": _Storage, "from_dlpack": _from_dlpack}
    as_array = tensors.as_array
    with ExitStack() as stack:
        for name, module in list(sys.modules.items()):
            if name.startswith(LIBRARY_PREFIXES) and vars(module).get("as_array") is as_array:
                stack.enter_context(patch.object(module, "as_array", _as_array))
        with_cuda = SimpleNamespace(**vars(torch) | replaced)
        stack.enter_context(patch.multiple(tensors, torch=with_cuda, current_stream=current_stream))
        stack.enter_context(
            patch.multiple(torch.Tensor, is_cuda=property(_is_cuda), tolist=_tolist)
        )
        stack.enter_context(_InStreamOrder())
        yield
