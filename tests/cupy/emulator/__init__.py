"""Two emulated GPUs on which the real CuPy computes; import this before CuPy.

It gives the mock runtime an effect, and takes the least forgiving behaviour that CUDA allows:

    streams.py    work is done only when the host waits for its stream
    memory.py     new memory is NaN, and pinned memory is read and written late
    kernels.py    CuPy's kernels are compiled with g++; a misaligned access is an error
    libraries.py  NumPy stands in for cuBLAS, cuSOLVER and Thrust
    pytorch.py    on request, CPU tensors stand in for CUDA tensors

It needs g++ 12 or newer on x86-64 Linux. docs/clusters.md lists what is not emulated.

PYTEST_DONT_REWRITE, since sitecustomize imports it before pytest does.
"""

from contextlib import contextmanager
from unittest.mock import patch

from tests.cupy import mock_runtime

# isort: split
import cupy

from tests.cupy.emulator import kernels, libraries, memory, streams

_MOCK_HANDLERS = dict(mock_runtime.HANDLERS)


@contextmanager
def counting_only():
    """Count work on arrays of any size: nothing is computed, and their memory is never touched."""
    with (
        patch.dict(mock_runtime.HANDLERS, cudaMalloc=_MOCK_HANDLERS["cudaMalloc"]),
        patch.object(streams, "enqueue", lambda stream, work: None),
        cupy.cuda.using_allocator(None),
    ):
        yield


mock_runtime.HANDLERS.update(streams.HANDLERS | memory.HANDLERS | kernels.HANDLERS)
cupy.cuda.compiler._compile_module_with_cache = kernels.compile_module
cupy.cuda.set_allocator(cupy.get_default_memory_pool().malloc)
libraries.install()
