"""Tensors as MPI buffers, and point-to-point messages in flight."""

from datetime import timedelta
from typing import Any, Protocol

import torch
from mpi4py import MPI
from torch import Tensor

from mpiddl.errors import BufferMismatch
from mpiddl_extras.pytorch import internals

MESSAGE_BYTES = 1 << 30  # per message, for the same reason
_pending: list[MPI.Request] = []  # keeps buffers alive whose owner does not wait


def to_host(tensor: Tensor) -> Tensor:
    """Return `tensor` itself if MPI can use its memory, otherwise a contiguous copy on the host."""
    if tensor.layout != torch.strided:
        raise BufferMismatch(f"only all_reduce takes {tensor.layout} tensors: use to_dense()")
    return tensor.detach().resolve_conj().resolve_neg().cpu().contiguous()


def as_bytes(host: Tensor) -> Any:
    """Return the memory of a contiguous tensor as a NumPy array of bytes."""
    return host.as_strided((host.numel(),), (1,)).view(torch.uint8).numpy()


def copy_back(tensor: Tensor, host: Tensor) -> None:
    """Write `host` into `tensor`, unless they share their memory."""
    if tensor.is_sparse:
        tensor.copy_(host.to(tensor.device, tensor.dtype).to_sparse(tensor.sparse_dim()))
    elif tensor.data_ptr() != host.data_ptr():
        tensor.data.copy_(host)


def keep_alive(request: MPI.Request) -> None:
    """Hold `request`, and with it its buffer, until it is complete."""
    _pending[:] = [*filter(None, _pending), request]  # a completed request is false


class Group(Protocol):
    """What a transfer needs of its process group."""

    def wait_for(self, request: Transfer, call: str, timeout: timedelta | None = None) -> None:
        """Wait for `request`, which belongs to the script's `call`."""


class Transfer(internals.work_class()):  # type: ignore[misc]
    """A point-to-point message in flight; `target` is the tensor that receives it, if any.

    `start(buffer, peer)` sends or receives one piece. The last piece is shorter than the others,
    or empty, so that sizes which differ between the two sides are noticed.
    """

    def __init__(self, group: Group, start: Any, peer: int, tensor: Tensor, receives: bool) -> None:
        super().__init__()
        self.group = group
        self.host = to_host(tensor)
        self.target = tensor if receives else None
        self.start = start
        data = as_bytes(self.host)
        offsets = range(0, data.size + 1, MESSAGE_BYTES)
        self.pieces = [data[offset : offset + MESSAGE_BYTES] for offset in offsets]
        self.requests: list[MPI.Request] = []
        self.completed = 0  # pieces
        self._start_pieces(peer)

    def _start_pieces(self, peer: int) -> None:
        """Start the remaining pieces, or only the first while its sender is unknown."""
        for piece in self.pieces[len(self.requests) : 1 if peer == MPI.ANY_SOURCE else None]:
            self.requests.append(self.start(piece, peer))
            keep_alive(self.requests[-1])

    def is_completed(self) -> bool:
        """Return whether the message has been sent, or has arrived in its tensor."""
        status = MPI.Status()
        while self.completed < len(self.pieces) and self.requests[self.completed].Test(status):
            self.completed += 1
            if self.target is not None:
                self._received(status)
        return self.completed == len(self.pieces)

    def _received(self, status: MPI.Status) -> None:
        self.source = status.source
        if status.count != self.pieces[self.completed - 1].size:
            sent = MESSAGE_BYTES * (self.completed - 1) + status.count
            raise BufferMismatch(
                f"rank {self.source} sent {sent} bytes to a tensor of {self.host.nbytes}: use the "
                "same size and dtype on both sides"
            )
        self._start_pieces(self.source)
        if self.completed == len(self.pieces) and self.target is not None:
            copy_back(self.target, self.host)

    Test = is_completed  # as for an MPI request

    def wait(self, timeout: timedelta | None = None) -> bool:
        """Block until the transfer is complete."""
        self.group.wait_for(self, "send" if self.target is None else "recv", timeout)
        return True
