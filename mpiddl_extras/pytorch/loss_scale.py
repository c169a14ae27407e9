"""The factor by which a `GradScaler` has multiplied the gradients of the running backward pass.

A scaler tells an optimizer its scale only in `step`, and only if the gradients were not unscaled
before. Compressors and the log need it earlier, so `GradScaler.scale` is wrapped to pass it along.
"""

from functools import cache, partial, wraps
from typing import Any
from weakref import WeakSet

import torch

from mpiddl_extras.pytorch.internals import after_backward

_active_scaler: list[
    torch.amp.GradScaler
] = []  # the scaler of the running backward pass, if there is one
observers: WeakSet[Any] = WeakSet()  # each scaled loss sets their `scale`, a tensor


@cache
def watch_scalers() -> None:
    """Make `loss_scale` see the losses that are scaled from now on."""
    scale = torch.amp.GradScaler.scale

    @wraps(scale)
    def scale_and_record(scaler: torch.amp.GradScaler, outputs: Any) -> Any:
        if not scaler.is_enabled():
            return scale(scaler, outputs)
        if not isinstance(outputs, torch.Tensor):
            results = map(scaler.scale, outputs)
            return type(outputs)(results) if isinstance(outputs, list | tuple) else results
        scaled = scale(scaler, outputs)
        if scaled.requires_grad:
            scaled.register_hook(partial(_begin_backward, scaler))
        for observer in observers:
            observer.scale = scale(scaler, torch.ones((), device=outputs.device))
        return scaled

    torch.amp.GradScaler.scale = scale_and_record  # type: ignore[assignment, unused-ignore]


def _begin_backward(scaler: torch.amp.GradScaler, gradient: torch.Tensor) -> None:
    _active_scaler[:] = [scaler]
    after_backward(_active_scaler.clear)


def loss_scale() -> float:
    """Return the scale of the running backward pass, or 1; use from an autograd hook."""
    return float(_active_scaler[0].get_scale()) if _active_scaler else 1.0
