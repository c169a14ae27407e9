"""Put the workers' mean into a model for a while, as `load_model(mean=True)` would return it.

    floating point                   the mean, computed in at least float32
    other dtypes, such as a count    the value of the worker that has come furthest
    equal on all workers             stays, and is not sent; for example a frozen layer
    of unequal shapes, or sparse     stays each worker's own

Cost    that of runtime/mean_model.py for the tensors that differ, through host memory
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack
from math import prod
from typing import NamedTuple
from zlib import crc32

import torch
from torch import Tensor, nn

from mpiddl.checkpoint.collective import run_on_all_ranks
from mpiddl.comm import Communicator
from mpiddl.comm.collectives.chain import balanced_broadcast
from mpiddl.comm.engine import Task
from mpiddl.runtime.mean_model import mean_of_workers
from mpiddl_extras.pytorch.flat import COALESCE_BYTES, as_bytes, differing, tensor_checksum
from mpiddl_extras.pytorch.internals import own_buffers

MESSAGES = 4  # among which a large model is divided; more need less memory, but each adds latency


class _Entry(NamedTuple):
    """A tensor that differs between the workers, and the `dtype` in which it travels."""

    name: str
    size: int
    dtype: torch.dtype


class OwnValues:
    """A worker's own values of some tensors, which they get back when `undo` closes."""

    def __init__(self, undo: ExitStack) -> None:
        self._undo = undo
        self._kept: set[int] = set()

    def keep(self, tensor: Tensor, copy: Tensor | None = None) -> None:
        """Keep the values of `tensor`, of which a `copy` may exist already."""
        if id(tensor) not in self._kept:
            self._kept.add(id(tensor))
            self._undo.callback(_assign, tensor, tensor.detach().clone() if copy is None else copy)

    def keep_buffers(self, model: nn.Module, buffers: Mapping[str, Tensor]) -> None:
        """Keep the `buffers` of `model`, which a forward pass may change or replace."""
        modules = dict(model.named_modules())
        for name, buffer in buffers.items():
            path, _, attribute = name.rpartition(".")
            self.keep(buffer)
            self._undo.callback(own_buffers(modules[path]).__setitem__, attribute, buffer)

    def set_gradient_aside(self, parameter: Tensor) -> None:
        """Keep the gradient of `parameter` from any backward pass of an evaluation."""
        self._undo.callback(setattr, parameter, "grad", parameter.grad)
        parameter.grad = None


def saved_buffers(model: nn.Module) -> dict[str, Tensor]:
    """Return the dense buffers of the model's state dict. Others may be caches of any size."""
    saved = {id(value) for value in model.state_dict(keep_vars=True).values()}
    return {
        name: buffer
        for name, buffer in model.named_buffers()
        if id(buffer) in saved and buffer.layout == torch.strided
    }


def show_mean(
    comm: Communicator,
    tensors: Mapping[str, Tensor],
    workers: Sequence[int],
    furthest: int,
    own: OwnValues | None,
) -> Task[None]:
    """Overwrite `tensors` with their mean over the ranks `workers`; collective.

    A rank without `own` only takes part, and its tensors stay as they are.
    """
    is_worker = comm.rank in workers
    entries = yield from _unequal_entries(comm, tensors if is_worker else {}, workers)

    for group in _groups(entries):
        sizes = [entry.size for entry in group]
        message = torch.zeros(sum(sizes), dtype=group[0].dtype, device="cpu")
        parts = dict(zip([entry.name for entry in group], message.split(sizes), strict=True))
        if is_worker:
            for name, part in parts.items():
                part.view_as(tensors[name]).copy_(tensors[name].detach())

        if message.dtype == torch.int64:
            yield from balanced_broadcast(comm, message.numpy(), furthest)
        else:
            reals = message.view(message.real.dtype).numpy()
            yield from mean_of_workers(comm, reals, workers, out=reals)

        if own:
            for name, part in parts.items():
                own.keep(tensors[name])
                _assign(tensors[name], part.view_as(tensors[name]))


def _unequal_entries(
    comm: Communicator, tensors: Mapping[str, Tensor], workers: Sequence[int]
) -> Task[list[_Entry]]:
    """Return the tensors that all `workers` have in one shape, with other values; collective."""
    own = {
        name: (list(tensor.shape), _wire_dtype(tensor), _checksum(tensor))
        for name, tensor in tensors.items()
        if tensor.layout == torch.strided and tensor.numel()
    }
    rows = yield from run_on_all_ranks(comm, lambda: own)
    first, *others = (rows[worker] for worker in workers)

    entries = []
    for name, description in first.items():
        shape, dtype, _ = description
        have_one_form = all(name in row and row[name][:2] == [shape, dtype] for row in others)
        if have_one_form and any(row[name] != description for row in others):
            entries.append(_Entry(name, prod(shape), getattr(torch, dtype)))
    return entries


def _checksum(tensor: Tensor) -> int:
    """Return a CRC. Frozen layers get the weaker checksum that needs no copy to the host."""
    if isinstance(tensor, nn.Parameter) and not tensor.requires_grad:
        return tensor_checksum(tensor)
    return crc32(as_bytes(tensor.detach()).numpy(force=True).data)


def _wire_dtype(tensor: Tensor) -> str:
    if tensor.is_complex():
        return "complex128" if tensor.dtype == torch.complex128 else "complex64"
    if tensor.is_floating_point():
        return "float64" if tensor.dtype == torch.float64 else "float32"
    return "int64"


def _groups(entries: list[_Entry]) -> Iterator[list[_Entry]]:
    """Yield the entries of each message, which have one dtype."""
    for dtype in dict.fromkeys(entry.dtype for entry in entries):
        alike = [entry for entry in entries if entry.dtype == dtype]
        total = sum(entry.size for entry in alike)
        full_size = max(total // MESSAGES, COALESCE_BYTES // dtype.itemsize)

        group = []
        size = 0
        for entry in alike:
            group.append(entry)
            size += entry.size
            if size >= full_size or entry is alike[-1]:
                yield group
                group = []
                size = 0


def _assign(tensor: Tensor, values: Tensor) -> None:
    """Give `tensor` these values, in its own memory unless it is resized or an expanded view."""
    is_expanded = 0 in tensor.stride()
    if tensor.shape == values.shape and not is_expanded:
        tensor.data.copy_(values)
    elif tensor.shape != values.shape or differing([tensor], [values]):
        tensor.data = values.to(tensor, copy=True)
