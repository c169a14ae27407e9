"""The correspondence between a model's parameters and mpiddl's flat vectors."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

import torch
from torch import Tensor

from mpiddl.arrays import Array
from mpiddl.comm.engine import Task
from mpiddl.errors import ConfigurationError
from mpiddl.layout import Layout
from mpiddl.runtime.replicas import checksum
from mpiddl_extras.pytorch.tensors import as_array, as_tensor, on_stream

COALESCE_BYTES = 1 << 22  # of small tensors that are broadcast together
VECTORIZED_ENTRIES = 1 << 13  # from which NumPy compares faster than torch.equal
ALIGNMENT = 16  # bytes; torch.compile assumes it of a parameter at the start of its storage


def can_alias(parameter: Tensor, view: Tensor) -> bool:
    """Return whether `view` can replace the data or the gradient of `parameter`."""
    same_type = parameter.dtype == view.dtype and parameter.device == view.device
    return bool(same_type and parameter.stride() == view.stride())


def _equal(first: Tensor, second: Tensor) -> bool:
    if first.is_cpu and first.dtype == torch.float32 and first.numel() >= VECTORIZED_ENTRIES:
        return bool((first.numpy() == second.numpy()).all())
    return bool(torch.equal(first, second))


def differing(tensors: Sequence[Tensor], others: Sequence[Tensor]) -> list[int]:
    """Return the indices at which `tensors` differ from `others`, rounded to their dtypes."""
    pairs = ((own.data, other.to(own)) for own, other in zip(tensors, others, strict=True))
    if all(tensor.is_cuda for tensor in tensors):  # waits for the device only once
        flags = torch.stack([(own != other).any() for own, other in pairs]).tolist()
    else:
        flags = [not _equal(own, other) for own, other in pairs]
    return [index for index, differs in enumerate(flags) if differs]


class FlatParameters:
    """Trainable parameters by name, laid out in one vector.

    The vector is float64 if any parameter is, and float32 otherwise.
    """

    def __init__(self, named: Mapping[str, Tensor]) -> None:
        if not named:
            raise ConfigurationError("the model has no trainable parameter: set requires_grad")

        self.parameters = list(named.values())
        self.device = self.parameters[0].device
        for name, parameter in named.items():
            if not parameter.is_floating_point() or parameter.layout != torch.strided:
                raise ConfigurationError(
                    f"parameter {name} is {parameter.dtype} with layout {parameter.layout}: use a "
                    "dense tensor of real numbers"
                )
            if parameter.device != self.device or self.device.type not in ("cpu", "cuda"):
                raise ConfigurationError(
                    f"parameter {name} is on {parameter.device}: move the whole model to the CPU "
                    "or to one CUDA device"
                )

        self.layer_by_id = {id(tensor): layer for layer, tensor in enumerate(self.parameters)}
        has_float64 = any(parameter.dtype == torch.float64 for parameter in self.parameters)
        self.dtype = torch.float64 if has_float64 else torch.float32
        shapes = tuple(tuple(parameter.shape) for parameter in self.parameters)
        self.layout = Layout(tuple(named), shapes)

    def zeros(self, size: int | None = None) -> Array:
        """Return a new flat vector (d,), or one of another `size`."""
        size = self.layout.size if size is None else size
        return as_array(torch.zeros(size, dtype=self.dtype, device=self.device))

    def views(self, vector: Array) -> list[Tensor]:
        """Return a view of `vector` (d,) for each parameter, each with a storage of its own."""
        return [self.view(vector, layer) for layer in range(len(self.parameters))]

    def view(self, vector: Array, layer: int) -> Tensor:
        """Return the part of `vector` (d,) that belongs to `layer`, in its shape."""
        return as_tensor(vector[self.layout.span(layer)]).view(self.layout.shapes[layer])

    def split(self, vector: Array) -> tuple[Tensor, ...]:
        """Return a flat view of `vector` (d,) for each parameter; they share one storage."""
        return tuple(as_tensor(vector).split([tensor.numel() for tensor in self.parameters]))

    def spans(self, layers: Iterable[int]) -> list[slice]:
        """Return the parts of a flat vector that `layers` take; adjacent ones are joined."""
        spans: list[slice] = []
        for span in map(self.layout.span, sorted(layers)):
            start = spans.pop().start if spans and spans[-1].stop == span.start else span.start
            spans.append(slice(start, span.stop))
        return spans

    def are_most(self, layers: Iterable[int]) -> bool:
        """Return whether `layers` have more than half of the model's entries."""
        return bool(2 * sum(self.parameters[layer].numel() for layer in layers) > self.layout.size)

    def require_shapes(self) -> None:
        """Raise ConfigurationError if the script has resized a parameter."""
        for layer, parameter in enumerate(self.parameters):
            if parameter.shape != self.layout.shapes[layer]:
                raise ConfigurationError(
                    f"parameter {self.layout.names[layer]} has changed its shape to "
                    f"{tuple(parameter.shape)} while its updates are exchanged: assign a new "
                    "torch.nn.Parameter and wrap the model again, or use a variant that averages "
                    "gradients, such as int8"
                )

    def checksum(self, layer: int) -> int:
        """Return a checksum of the parameter `layer`."""
        return tensor_checksum(self.parameters[layer])

    def copy_to(self, views: list[Tensor]) -> None:
        """Copy the parameters into `views`."""
        for parameter, view in zip(self.parameters, views, strict=True):
            view.copy_(parameter.data)

    def move_into(self, views: list[Tensor]) -> None:
        """Copy the parameters into `views`, and make them share that memory where possible."""
        for parameter, view in zip(self.parameters, views, strict=True):
            if parameter.data_ptr() != view.data_ptr():
                view.copy_(parameter.data)
                if can_alias(parameter, view) and not view.data_ptr() % ALIGNMENT:
                    parameter.data = view

    def undo_rounding(self, x: Array, synced_x: Array, unchanged_only: bool) -> None:
        """Add to `x` (d,) what parameters of a lower precision lost of `synced_x` (d,).

        Otherwise that rounding error would be sent as an update in every round. Where a round does
        not start from `synced_x`, this applies only to entries that equal its rounded value.
        """
        for layer, parameter in enumerate(self.parameters):
            if parameter.dtype != self.dtype:
                span = self.layout.span(layer)
                own = as_tensor(x[span])
                exact = as_tensor(synced_x[span])
                own.copy_(own.to(parameter.dtype))  # it is still exact if all steps were skipped
                rounded = exact.to(parameter.dtype)
                own += (exact - rounded) * (own == rounded) if unchanged_only else exact - rounded

    def parameter_bytes(self) -> Iterator[Array]:
        """Yield the bytes of each parameter."""
        return (as_array(as_bytes(parameter.data)) for parameter in self.parameters)

    def update_from(self, views: list[Tensor]) -> None:
        """Copy `views` into the parameters that do not share their memory."""
        for parameter, view in zip(self.parameters, views, strict=True):
            if parameter.data_ptr() != view.data_ptr():
                parameter.data.copy_(view)


def broadcast_tensors(
    tensors: Iterable[Tensor], broadcast: Callable[[Array], Task[Array]]
) -> Task[None]:
    """Overwrite dense `tensors` of any dtype with those of rank 0; collective."""
    groups: list[list[Tensor]] = []
    nbytes = 0
    for tensor in tensors:
        if tensor.layout != torch.strided or not tensor.numel():
            continue
        nbytes += tensor.nbytes
        if not groups or nbytes > COALESCE_BYTES or tensor.device != groups[-1][0].device:
            groups.append([])
            nbytes = tensor.nbytes
        groups[-1].append(tensor.data)
    for group in groups:
        parts = [as_bytes(tensor) for tensor in group]
        message = torch.cat(parts)
        received = yield from broadcast(as_array(message))
        if received.size != message.numel():
            raise ConfigurationError(
                "the model's buffers have other shapes than on rank 0: use broadcast_buffers=False"
            )
        pieces = message.split([part.numel() for part in parts])
        for tensor, part, piece in zip(group, parts, pieces, strict=True):
            part.copy_(piece)
            if part.data_ptr() != tensor.data_ptr():
                # an expanded tensor is written through one entry of each repeated dimension
                unexpanded = tuple(slice(None if stride else 1) for stride in tensor.stride())
                tensor[unexpanded].copy_(part.view(tensor.dtype).view(tensor.shape)[unexpanded])


def as_bytes(tensor: Tensor) -> Tensor:
    """Return the bytes of `tensor` in row-major order, without a copy if it is contiguous."""
    return tensor.contiguous().as_strided((tensor.numel(),), (1,)).view(torch.uint8)


def tensor_checksum(tensor: Tensor) -> int:
    """Return a checksum of the bits of `tensor`."""
    with on_stream(tensor.device):
        return checksum(as_array(as_bytes(tensor.data)))
