"""Zero-copy views between PyTorch tensors and NumPy or CuPy arrays."""

from collections.abc import Iterator
from contextlib import contextmanager

import torch

from mpiddl.arrays import Array
from mpiddl.devices import cuda, device_of
from mpiddl.errors import BufferMismatch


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


@contextmanager
def on_stream(device: torch.device) -> Iterator[None]:
    """Queue this thread's CuPy work on PyTorch's current stream of `device`; no-op for the CPU.

    The kernels of both libraries then run in program order, and the communicator waits for that
    stream before MPI reads a buffer.
    """
    if device.type != "cuda":
        yield
        return
    stream = torch.cuda.current_stream(device)
    # PyTorch caches its own current GPU, and exports tensors only from that one
    with torch.cuda.device(stream.device), cuda(stream.device.index).on_stream(stream.cuda_stream):
        yield
