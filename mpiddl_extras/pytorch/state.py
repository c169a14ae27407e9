"""Convert PyTorch state dicts to and from the plain data of checkpoints, and broadcast them."""

import io
from collections.abc import Iterable, Sequence
from copy import copy
from typing import Any

import numpy as np
import torch
from torch import Tensor
from torch.optim import Optimizer

from mpiddl.comm import Communicator
from mpiddl.comm.collectives.broadcast import broadcast
from mpiddl.comm.engine import Task
from mpiddl_extras.pytorch.internals import sparse_parts

# mark a converted value
TENSOR_KEY = "torch.Tensor"
GENERATOR_KEY = "torch.Generator"


def to_numpy(tensor: Tensor) -> Any:
    """Return `tensor` as a dense NumPy array; dtypes that NumPy lacks become float32, exactly."""
    tensor = tensor.detach().to_dense()
    if tensor.is_floating_point() and tensor.element_size() < 4 and tensor.dtype != torch.float16:
        tensor = tensor.float()
    return tensor.numpy(force=True)


def to_arrays(value: Any) -> Any:
    """Replace the tensors and generators in nested containers; CPU tensors are not copied."""
    if isinstance(value, torch.Generator):
        return {GENERATOR_KEY: to_numpy(value.get_state()), "device": value.device.type}
    if not isinstance(value, torch.Tensor):
        return _map(to_arrays, value)
    if value.is_sparse:  # not coalesced, which would change the order of later sums
        parts = to_arrays((*sparse_parts(value), tuple(value.shape)))
        return {TENSOR_KEY: parts, "coalesced": value.is_coalesced()}
    dtype = str(value.dtype).removeprefix("torch.")
    strides = torch.empty_like(value.to_dense(), device="meta").stride()
    return {TENSOR_KEY: to_numpy(value), "dtype": dtype, "strides": strides}


def to_tensors(value: Any) -> Any:
    """Undo `to_arrays`; the tensors are on the CPU."""
    if isinstance(value, dict) and GENERATOR_KEY in value:
        return torch.Generator(value["device"]).set_state(torch.from_numpy(value[GENERATOR_KEY]))
    if not (isinstance(value, dict) and TENSOR_KEY in value):
        return _map(to_tensors, value)
    if "coalesced" in value:
        parts = to_tensors(value[TENSOR_KEY])
        coalesced = value["coalesced"]
        return torch.sparse_coo_tensor(*parts, is_coalesced=coalesced, check_invariants=True)
    tensor = torch.from_numpy(value[TENSOR_KEY]).to(dtype=getattr(torch, value["dtype"]))
    if tensor.stride() == value["strides"]:
        return tensor
    return tensor.new_empty_strided(tensor.shape, value["strides"]).copy_(tensor)


def _map(function: Any, value: Any) -> Any:
    if isinstance(value, frozendict):
        return frozendict(_map(function, dict(value)))
    if isinstance(value, dict):
        mapped = copy(value)  # keeps the type, such as the Counter of MultiStepLR
        for key, item in value.items():
            mapped[key] = function(item)
        return mapped
    if isinstance(value, list | tuple):
        return (list if isinstance(value, list) else tuple)(map(function, value))
    return value


def broadcast_dict(
    values: dict[Any, Any], comm: Communicator, root: int = 0
) -> Task[dict[Any, Any]]:
    """Return the `values` of `root`, on other ranks with the tensors on the CPU; collective."""
    file = io.BytesIO()
    if comm.rank == root and values:
        torch.save(values, file)
    size = yield from broadcast(comm, np.array([file.tell()]), root)
    if not size[0]:
        return {}
    file.write(bytes(int(size[0]) - file.tell()))
    yield from broadcast(comm, np.frombuffer(file.getbuffer(), np.uint8), root)
    file.seek(0)
    return values if comm.rank == root else torch.load(file, "cpu", weights_only=False)  # no file


def equalize_state(
    optimizers: Sequence[Optimizer],
    parameters: Iterable[Tensor],
    comm: Communicator,
    keeps_own: bool = False,
) -> Task[None]:
    """Give the `optimizers` rank 0's state of `parameters`, without their hooks; collective.

    A rank that `keeps_own` only takes part.
    """
    owners = {}
    for owner in optimizers:
        for group in owner.param_groups:
            for parameter in group["params"]:
                owners[id(parameter)] = owner, group

    for parameter in parameters:  # one at a time, which bounds the memory
        optimizer, group = owners.get(id(parameter), (None, {}))
        own = optimizer.state.get(parameter, {}) if optimizer else {}
        state = yield from broadcast_dict(own, comm)

        if optimizer and comm.rank and (own or state) and not keeps_own:
            counts_on_device = group.get("fused") or group.get("capturable")
            for key, value in state.items():
                if isinstance(value, Tensor) and (key != "step" or counts_on_device):
                    state[key] = value.to(parameter.device)
            optimizer.state[parameter] = state
            if not state:
                del optimizer.state[parameter]
