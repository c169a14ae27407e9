"""Measure a worker's own gradient for the training log, before it is averaged or clipped.

Idea    During a probed step, a hook sketches what each backward pass adds to a parameter's `.grad`.
        Sketches are linear, so their sum is that of the accumulated local gradient, even if `.grad`
        was averaged in between. Other steps have no hooks.
"""

from functools import partial
from itertools import chain
from typing import Any

import numpy as np
import torch

from mpiddl.arrays import Array, all_finite
from mpiddl.runtime.sketch import Sketch
from mpiddl_extras.pytorch.flat import FlatParameters
from mpiddl_extras.pytorch.loss_scale import observers, watch_scalers
from mpiddl_extras.pytorch.tensors import as_array, on_stream


def sketch_of(flat: FlatParameters, sketch: Sketch, layer: int, tensor: torch.Tensor) -> Array:
    """Return the sketch of the vector that is `tensor` in `layer`, and zero elsewhere."""
    if tensor.is_sparse or tensor.dtype != flat.dtype:
        tensor = tensor.detach().to_dense().to(flat.dtype)
    with on_stream(flat.device), np.errstate(over="ignore", invalid="ignore"):
        return sketch(as_array(tensor).reshape(-1), flat.layout.span(layer).start)


class GradientProbe:
    """Sketches the gradient of `flat` in the steps that are probed.

    `scale` is the factor that a GradScaler has applied to a loss in this step, if any.
    """

    def __init__(self, flat: FlatParameters, sketch: Sketch) -> None:
        self.parameters = flat.parameters
        self._sketch = partial(sketch_of, flat, sketch)
        self.scale: Any = None
        self._by_layer: dict[int, list[Array]] = {}  # sketches that sum to the gradient
        self._hooks: list[tuple[Any, Any]] = []  # with their nodes, which would otherwise be freed
        watch_scalers()
        observers.add(self)

    def reset(self, probed: bool) -> None:
        """Begin a step, and watch its backward passes if it is `probed`."""
        self.scale = None
        self._by_layer = {}
        while self._hooks:
            self._hooks.pop()[1].remove()
        if probed:
            with torch.inference_mode(False), torch.enable_grad():
                for layer, one in enumerate(self.parameters):
                    if one.requires_grad:
                        node = torch.autograd.graph.get_gradient_edge(one).node
                        self._hooks.append((node, node.register_prehook(partial(self._add, layer))))

    def _add(self, layer: int, gradients: tuple[Any]) -> None:
        before = self.parameters[layer].grad
        added = gradients[0]
        if before is None and layer in self._by_layer:  # the earlier passes were discarded
            parts = self._by_layer.items()
            self._by_layer = {k: v for k, v in parts if self.parameters[k].grad is not None}
        if before is None or not before.to_dense().any():  # after zero_grad()
            self._by_layer[layer] = []
        elif layer not in self._by_layer:
            self._by_layer[layer] = [self._sketch(layer, before)]
        if added is not None:
            self._by_layer[layer].append(self._sketch(layer, added))

    def sketch_assigned_grads(self) -> None:
        """If a probed step had no backward pass so far, take what was assigned to `.grad`."""
        if self._hooks and not self._by_layer:
            for layer, one in enumerate(self.parameters):
                if one.grad is not None:
                    self._by_layer[layer] = [self._sketch(layer, one.grad)]

    def gradient(self) -> Array | None:
        """Return the sketch without the loss scale; None after an overflow or without gradients."""
        if not (parts := [*chain.from_iterable(self._by_layer.values())]):
            return None
        with np.errstate(over="ignore", invalid="ignore"):
            total = sum(parts)
            if self.scale is None:
                return total
            return total / self.scale.item() if all_finite(total) else None
