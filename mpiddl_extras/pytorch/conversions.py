"""Undo a cast or a move of a model, such as `model.to(torch.bfloat16)` for an export.

`Module.to` gives a parameter new data, or replaces it where the data cannot be exchanged, and it
always replaces a buffer. The former tensors stay intact, so keeping them needs no copy.
"""

from collections.abc import Iterator

import torch
from torch import Tensor, nn

from mpiddl_extras.pytorch.internals import own_buffers, own_parameters

# Those through which a round trip, as in `model.half().float()`, loses precision
ROUNDED_DTYPES = (torch.float16, torch.bfloat16, torch.float32)


class Unconverted:
    """The parameters, gradients and buffers that `model` has now."""

    def __init__(self, model: nn.Module) -> None:
        self._entries = [
            (table, name, tensor, tensor.data)
            for module in model.modules()
            for table in (own_parameters(module), own_buffers(module))
            for name, tensor in table.items()
            if tensor is not None and not nn.parameter.is_lazy(tensor)
        ]
        self._trained = set(_buffers_of_trained_layers(model))
        self._trained.update(one for one in model.parameters() if one.requires_grad)
        self._gradients = {
            parameter: (parameter.grad, parameter.grad.data)
            for parameter in model.parameters()
            if parameter.grad is not None
        }

    def restore(self) -> bool:
        """Undo a conversion of trained layers, and return whether there was one.

        The other tensors return with them. A change of frozen layers alone is the script's to keep.
        """
        converted = [
            (table, name, tensor, data)
            for table, name, tensor, data in self._entries
            if name in table and _is_conversion(table[name], data)
        ]
        if self._trained.isdisjoint(tensor for _, _, tensor, _ in converted):
            return False

        for table, name, tensor, data in converted:
            table[name] = tensor
            tensor.data = data
            tensor.grad = None
            if tensor in self._gradients:
                gradient, gradient_data = self._gradients[tensor]
                gradient.data = gradient_data
                tensor.grad = gradient
        return True


def _buffers_of_trained_layers(module: nn.Module, in_trained: bool = False) -> Iterator[Tensor]:
    """Yield the buffers outside frozen layers, which a cast to the weights' own dtype changes.

    A module without parameters, such as a rotary embedding, is trained if it is `in_trained` one.
    """
    parameters = list(module.parameters())
    is_trained = any(one.requires_grad for one in parameters) if parameters else in_trained
    if is_trained:
        yield from (buffer for buffer in own_buffers(module).values() if buffer is not None)
        for child in module.children():
            yield from _buffers_of_trained_layers(child, in_trained=True)


def _is_conversion(now: Tensor | None, before: Tensor) -> bool:
    """Return whether `now` is `before` in another form, and not a value that the script has set."""
    if now is None or now.shape != before.shape:
        return False
    if (now.dtype, now.device) != (before.dtype, before.device):
        return True
    is_dense = now.layout == before.layout == torch.strided
    if not (is_dense and before.is_floating_point()) or now.data_ptr() == before.data_ptr():
        return False
    round_trips = (before.to(dtype).to(before.dtype) for dtype in (before.dtype, *ROUNDED_DTYPES))
    return any(torch.equal(now, rounded) for rounded in round_trips)
