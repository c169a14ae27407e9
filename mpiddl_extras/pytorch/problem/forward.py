"""The forward pass of a module and its loss, with or without autograd."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, nullcontext
from typing import Any

import torch

from mpiddl.errors import ConfigurationError
from mpiddl_extras.pytorch.problem.backward import (
    ModuleCopy,
)


@contextmanager
def autograd_enabled() -> Iterator[None]:
    """Enable autograd, and keep an enclosing autocast from reusing casts of earlier weights."""
    leave = torch.inference_mode(False) if torch.is_inference_mode_enabled() else nullcontext()
    with leave, nullcontext() if torch.is_grad_enabled() else torch.enable_grad():
        try:
            yield
        finally:
            torch.clear_autocast_cache()


def without_graph(evaluate: Callable[[], list[Any]]) -> list[Any]:
    """Call `evaluate` under no_grad, unless the module itself takes derivatives."""
    try:
        with torch.no_grad():
            return evaluate()
    except RuntimeError as error:
        if "require grad" not in str(error):
            raise
    torch.clear_autocast_cache()
    return evaluate()


def _call(module: Any, batch: Any) -> Any:
    if isinstance(batch, Mapping):
        return module(**batch)
    return module(*batch) if isinstance(batch, tuple | list) else module(batch)


def forward_loss(module: Any, loss: Any, batch: Any) -> Any:
    """Return the loss of `batch`; without a loss function, the module computes it."""
    if loss is not None:
        value = loss(module(batch[0]), batch[1])
    else:
        value = _call(module, batch)
        value = value.get("loss") if isinstance(value, Mapping) else getattr(value, "loss", value)
    if not isinstance(value, torch.Tensor):
        raise ConfigurationError(
            f"the loss must be a scalar tensor, got {type(value).__name__}: return it from the "
            "loss function or, with loss=None, from the module, whose batches must include labels"
        )
    return value


def predict(copy: ModuleCopy, batch: Any) -> tuple[Any, Any]:
    """Return the outputs and the targets; without a loss function, the batch holds the targets."""
    if copy.loss is None:
        return _call(copy.module, batch), batch
    return copy.module(batch[0]), batch[1]
