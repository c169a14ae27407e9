"""A PyTorch model as a rule sees it: flat NumPy vectors on the host, wherever the model is."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from hashlib import sha256
from typing import TYPE_CHECKING

import numpy as np
import torch
from torch import Tensor, nn
from torch.autograd.graph import get_gradient_edge
from torch.utils.weak import WeakIdKeyDictionary

from mpiddl.arrays import Array
from mpiddl.comm.collectives.broadcast import broadcast
from mpiddl.comm.engine import Engine
from mpiddl.errors import ConfigurationError
from mpiddl.runtime.reduction import allreduce
from mpiddl_extras.pytorch.flat import FlatParameters, as_bytes, differing, tensor_checksum
from mpiddl_extras.pytorch.internals import renew_accumulator
from mpiddl_extras.pytorch.mean_model import saved_buffers

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator

SMALL_BYTES = 1 << 16  # of a model; copying these costs less than a few calls of PyTorch
INSIDE_DDP = (
    "DistributedDataParallel would average the gradients before the rule sees them: do not wrap "
    "the model in it"
)

# By tensor: its checksum when an optimizer last made it equal on all ranks
_common_checksums = WeakIdKeyDictionary()


def _trainable(module: nn.Module) -> dict[str, Tensor]:
    return {name: tensor for name, tensor in module.named_parameters() if tensor.requires_grad}


def overwrite(tensor: Tensor, values: Tensor) -> bool:
    """Give `tensor` these values, and return whether it had others.

    A constant is left alone, since it may be an expanded view.
    """
    differs = bool(differing([tensor], [values]))
    if differs:
        tensor.data.copy_(values)
    return differs


class GradientOrigins:
    """Tells whether a gradient comes from a graph that used the parameters before they moved.

    Autograd notices that only if it has saved a parameter, which an embedding or a bias does not.
    """

    def __init__(self, parameters: list[Tensor]) -> None:
        self._parameters = parameters
        self._moves = 0
        self._origins: set[int] = set()  # the value of `_moves` for each graph that gave gradients
        self._watch()

    def moved(self) -> None:
        """Mark all graphs so far as outdated."""
        self._moves += 1
        with torch.inference_mode(False):  # an export may have entered it
            for parameter in self._parameters:
                renew_accumulator(parameter)
            self._watch()

    def has_any(self) -> bool:
        """Return whether a backward pass has given gradients since `clear`."""
        return bool(self._origins)

    def has_outdated(self) -> bool:
        """Return whether an outdated graph has given gradients since `clear`."""
        return any(origin != self._moves for origin in self._origins)

    def clear(self) -> None:
        """Forget the backward passes so far."""
        self._origins.clear()

    def _watch(self) -> None:
        origins = self._origins  # a hook that held `self` would never be collected
        moves = self._moves
        with torch.enable_grad():
            self._nodes = [get_gradient_edge(parameter).node for parameter in self._parameters]
        for node in self._nodes:
            node.register_prehook(lambda _: origins.add(moves))


class RuleModel:
    """The trainable parameters of `module` in one vector (d,); tied ones count once."""

    def __init__(self, module: nn.Module, comm: MPICommunicator) -> None:
        if not isinstance(module, nn.Module):
            raise ConfigurationError(
                f"expected a torch.nn.Module, got {type(module).__name__}: pass the model itself"
            )
        if any(isinstance(part, nn.parallel.DistributedDataParallel) for part in module.modules()):
            raise ConfigurationError(INSIDE_DDP)
        self.module = module
        self.flat = FlatParameters(_trainable(module))
        self._comm = comm.uncounted()
        layout = self.flat.layout
        self._layers = [(layout.span(i), tuple(shape)) for i, shape in enumerate(layout.shapes)]

    def buffers(self) -> list[Tensor]:
        """Return the dense buffers of the model's state dict."""
        return list(saved_buffers(self.module).values())

    def describe(self) -> list[str]:
        """Return a line for each parameter and buffer."""
        return [
            f"a {'trainable' if tensor.requires_grad else 'fixed'} {tensor.dtype} {[*tensor.shape]}"
            for tensor in (*self.module.parameters(), *self.buffers())
        ]

    def has_same_parameters(self) -> bool:
        """Return whether no parameter was frozen, unfrozen, resized or replaced since the start."""
        current = _trainable(self.module).values()
        has_same_shapes = tuple(tensor.shape for tensor in current) == self.flat.layout.shapes
        return has_same_shapes and [*map(id, current)] == [*self.flat.layer_by_id]

    def flattened(self, tensors: Iterable[Tensor | None]) -> Array:
        """Return a new vector from one tensor for each parameter; None stands for zeros."""
        dtype = np.float64 if self.flat.dtype == torch.float64 else np.float32
        vector = np.empty(self.flat.layout.size, dtype)
        for view, tensor in zip(self._views(vector), tensors, strict=True):
            if tensor is None:
                view.zero_()
            else:
                view.copy_(tensor.detach().to_dense())
        return vector

    def changed_layers(self, x: Array) -> list[int]:
        """Return the numbers of the parameters that differ from x."""
        if self._has_bytes(x):
            return []
        return differing(self.flat.parameters, self._views(x))

    def with_layers(self, x: Array, layers: Iterable[int]) -> Array:
        """Return a copy of x in which `layers` come from the parameters."""
        tensors = self._views(x)
        for layer in layers:
            tensors[layer] = self.flat.parameters[layer]
        return self.flattened(tensors)

    def show(self, x: Array) -> None:
        """Write x into the parameters. Autograd then rejects a graph that used the former ones."""
        for parameter, view in zip(self.flat.parameters, self._views(x), strict=True):
            parameter.detach().copy_(view)
        torch.clear_autocast_cache()  # an enclosing autocast has copies of the former ones

    def show_mean(self, x: Array, steps: int) -> None:
        """Write the ranks' mean of x and of the buffers into the model; collective.

        Buffers of integers come from the rank that has taken the most `steps`.
        """
        self.show(self._mean(x))

        furthest = int(np.argmax(self._comm.allgather(steps)))
        for buffer in self.buffers():
            if buffer.is_floating_point():
                mean = self._mean(buffer.detach().cpu().double().numpy().ravel())
                overwrite(buffer, torch.from_numpy(mean).view(buffer.shape))
            else:
                self._broadcast(buffer, furthest)

    def copy_from_rank_0(self) -> list[str]:
        """Take rank 0's parameters and buffers; collective.

        Returns the names of those that lose what this rank wrote since they were last common.
        """
        changed = set()
        for tensor in (*self.module.parameters(), *self.buffers()):
            common = _common_checksums.get(tensor)
            is_own = common is not None and common != tensor_checksum(tensor.cpu())
            if self._broadcast(tensor, 0) and is_own:
                changed.add(id(tensor))
        self.note_common(self.module.parameters())
        named = (*self.module.named_parameters(), *self.module.named_buffers())
        return [name for name, tensor in named if id(tensor) in changed]

    def note_common(self, parameters: Iterable[Tensor]) -> None:
        """Note that these parameters and the buffers are now equal on all ranks."""
        for tensor in (*parameters, *self.buffers()):
            _common_checksums[tensor] = tensor_checksum(tensor.cpu()) if tensor.numel() else None

    @contextmanager
    def restoring(self, x: Array) -> Iterator[None]:
        """Afterwards, show x and undo any change of the buffers."""
        saved = [buffer.clone() for buffer in self.buffers()]
        try:
            yield
        finally:
            self.show(x)
            for buffer, values in zip(self.buffers(), saved, strict=True):
                overwrite(buffer, values)

    def _has_bytes(self, x: Array) -> bool:
        """Return whether the model is small and has the very bytes of x, which is quick to see."""
        parameters = self.flat.parameters
        if x.nbytes > SMALL_BYTES or not all(
            p.is_cpu and p.dtype is self.flat.dtype for p in parameters
        ):
            return False
        return bool(x.tobytes() == b"".join([p.numpy(force=True).tobytes() for p in parameters]))

    def _views(self, x: Array) -> list[Tensor]:
        x = np.ascontiguousarray(x)  # NumPy makes views several times as fast as PyTorch
        return [torch.from_numpy(x[span].reshape(shape)) for span, shape in self._layers]

    def _mean(self, v: Array) -> Array:
        if self._comm.all_equal(sha256(v).digest()):  # their mean would add a rounding error
            return v
        return allreduce(np.asarray(v), self._comm)

    def _broadcast(self, tensor: Tensor, root: int) -> bool:
        if not tensor.numel():
            return False
        data = as_bytes(tensor.detach().cpu()).clone()
        Engine(self._comm).run(broadcast(self._comm, data.numpy(), root))
        return overwrite(tensor, data.view(tensor.dtype).view(tensor.shape))
