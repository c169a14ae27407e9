"""Zero-copy views between PyTorch tensors and NumPy or CuPy arrays."""

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import partial

import torch

from mpiddl.arrays import Array
from mpiddl.devices import cuda, device_of, wait_for
from mpiddl.errors import BufferMismatch
from mpiddl.runtime.streams import CallerStream


def as_array(tensor: torch.Tensor) -> Array:
    """Return a NumPy view of a CPU tensor, or a CuPy view of a CUDA tensor.

    Raises BufferMismatch if the tensor is sparse, bfloat16, or on another kind of device. Raises
    ConfigurationError if it is a CUDA tensor and CuPy is not installed.
    """
    if tensor.layout != torch.strided or tensor.dtype == torch.bfloat16:
        raise BufferMismatch(
            f"a {tensor.layout} tensor of {tensor.dtype} cannot be viewed as an array: convert it "
            "with .to_dense().float()"
        )

    if tensor.is_cpu:
        return tensor.detach().numpy()
    if not tensor.is_cuda:
        raise BufferMismatch(f"tensors on {tensor.device} are not supported: use cpu or cuda")
    return cuda(tensor.device.index).namespace.from_dlpack(tensor.detach())


def as_tensor(array: Array) -> torch.Tensor:
    """Return a tensor that shares the memory of a NumPy or CuPy array."""
    return torch.from_numpy(array) if device_of(array) is None else torch.from_dlpack(array)


def current_stream(device: torch.device) -> torch.cuda.Stream | None:
    """Return this thread's stream of `device` in PyTorch, or None for the CPU."""
    return torch.cuda.current_stream(device) if device.type == "cuda" else None


def caller_stream(device: torch.device) -> CallerStream[torch.cuda.Stream] | None:
    """Return what keeps a session on PyTorch's current stream of `device`, or None for the CPU."""
    if current_stream(device) is None:
        return None
    return CallerStream(partial(torch.cuda.current_stream, device), _use_stream)


def wait_for_queued_work(device: torch.device) -> None:
    """Wait for PyTorch's current stream of `device`; no-op for the CPU."""
    if (stream := current_stream(device)) is not None:
        wait_for(stream)


def on_stream(device: torch.device) -> AbstractContextManager[None]:
    """Queue this thread's CuPy work on PyTorch's current stream of `device`; no-op for the CPU.

    The kernels of both libraries then run in program order, and the communicator waits for that
    stream before MPI reads a buffer. New arrays come from PyTorch's pool: CuPy's own could not
    reclaim the memory that PyTorch has cached.
    """
    stream = current_stream(device)
    return nullcontext() if stream is None else _use_stream(stream)


@contextmanager
def _use_stream(stream: torch.cuda.Stream) -> Iterator[None]:
    gpu = cuda(stream.device.index)
    with (
        torch.cuda.device(stream.device),  # PyTorch exports tensors only from its own current GPU
        torch.cuda.stream(stream),
        gpu.on_stream(stream.cuda_stream),
        gpu.use_allocator(partial(_allocate, stream.device)),
    ):
        yield


def _allocate(device: torch.device, nbytes: int) -> tuple[int, torch.UntypedStorage]:
    storage = torch.UntypedStorage(nbytes, device=device)
    return storage.data_ptr(), storage
