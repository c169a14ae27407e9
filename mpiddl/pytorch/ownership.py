"""Which parameters a `DistributedOptimizer` manages, and checks that nothing else does."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import torch

from mpiddl.errors import ConfigurationError
from mpiddl.runtime.session import Session

MANAGED: set[int] = set()  # ids of the parameters of all open optimizers
SEVERAL = (
    "for several optimizers, wrap each with torch.nn.ParameterList(its parameters) as the model"
)


def named_parameters(model: Any, optimizer: Any) -> dict[str, Any]:
    """Return the parameters of the model, then the optimizer's others, by name."""
    if not isinstance(model, torch.nn.Module) or not isinstance(optimizer, torch.optim.Optimizer):
        raise ConfigurationError(
            f"expected a module and an optimizer, got {type(model).__name__} and "
            f"{type(optimizer).__name__}: use DistributedOptimizer(model, optimizer, variant)"
        )
    if isinstance(model, torch.nn.parallel.DistributedDataParallel) or isinstance(
        optimizer, Session
    ):
        raise ConfigurationError(
            "the model or the optimizer is already distributed: pass the unwrapped one"
        )
    named = dict(model.named_parameters())
    for name, tensor in (named | dict(model.named_buffers())).items():
        if torch.nn.parameter.is_lazy(tensor):
            raise ConfigurationError(f"{name} is not initialized: run one forward pass first")
    known = {id(parameter) for parameter in named.values()}
    optimized = [one for group in optimizer.param_groups for one in group["params"]]
    others = [one for one in optimized if id(one) not in known]
    if len(others) == len(optimized) and any(one.requires_grad for one in named.values()):
        raise ConfigurationError(
            "the optimizer has none of the model's parameters: build it from model.parameters()"
        )
    return named | {f"optimizer.{index}": one for index, one in enumerate(others)}


def require_available(trainable: Mapping[str, Any], optimizer: Any, exact: bool) -> None:
    """Refuse parameters that are managed already or, unless `exact`, are not in `optimizer`.

    Nothing resets the gradient of such a parameter, and compression would mix it with the others.
    """
    optimized = {id(one) for group in optimizer.param_groups for one in group["params"]}
    for name, parameter in trainable.items():
        if id(parameter) in MANAGED:
            raise ConfigurationError(
                f"parameter {name} belongs to another open DistributedOptimizer: close that one; "
                f"{SEVERAL}"
            )
        if not exact and id(parameter) not in optimized:
            raise ConfigurationError(
                f"parameter {name} is trainable but not in the optimizer, which only uncompressed "
                f"bsp / allreduce supports: freeze it with requires_grad_(False); {SEVERAL}"
            )


def refuse_loading(module: Any, *arguments: object) -> None:
    """Raise before `load_state_dict` overwrites managed parameters; copies of `module` pass."""
    if any(id(parameter) in MANAGED for parameter in module.parameters(recurse=False)):
        raise ConfigurationError(
            "weights loaded now would be sent to the other ranks as an update: call "
            "load_state_dict before constructing the DistributedOptimizer or after close()"
        )
