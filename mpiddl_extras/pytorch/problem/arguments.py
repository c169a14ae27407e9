"""Checks of the module, the loss and the options of a `TorchProblem`."""

from typing import Any

import numpy as np
import torch
from torch import nn

from mpiddl.errors import ConfigurationError
from mpiddl_extras.pytorch.internals import forward_pre_hooks
from mpiddl_extras.pytorch.problem.backward import (
    trainable_parameters,
)
from mpiddl_extras.pytorch.problem.cloning import combine


def check_choice(name: str, value: str, *choices: str) -> None:
    """Raise ConfigurationError unless the option `name` has one of the `choices`."""
    if value not in choices:
        raise ConfigurationError(f"{name} = {value!r}: must be {' or '.join(map(repr, choices))}")


def check_module(module: Any, loss: Any) -> None:
    """Raise ConfigurationError unless copies of the module and the loss can be trained."""
    if not isinstance(module, nn.Module):
        raise ConfigurationError(f"module = {module!r}: must be an instance of torch.nn.Module")
    if isinstance(loss, type) or not (loss is None or callable(loss)):
        raise ConfigurationError(
            f"loss = {loss!r}: must be a function or an instance, such as nn.CrossEntropyLoss()"
        )

    combined = combine(module, loss)
    layers = [*trainable_parameters(combined).values()]
    tensors = [*combined.parameters(), *combined.buffers()]
    dtypes = {str(one.dtype).removeprefix("torch.") for one in layers}
    for failed, message in (
        (not layers, "the module has no trainable parameters: set requires_grad on at least one"),
        (
            any(map(torch.nn.parameter.is_lazy, tensors)),
            "the module has uninitialized lazy parameters: run one forward pass first",
        ),
        (
            any(one.device.type != "cpu" for one in tensors),
            "the module must be on the CPU: use module.cpu()",
        ),
        (
            dtypes - {"float32"} and dtypes - {"float64"},
            "trainable parameters must be all float32 or all float64, got "
            f"{' and '.join(sorted(dtypes))}: use module.float() or module.double()",
        ),
        (
            any(one.layout != torch.strided for one in layers),
            "trainable parameters must not be sparse tensors: use to_dense()",
        ),
        (
            any(isinstance(one, nn.parallel.DistributedDataParallel) for one in combined.modules()),
            "DistributedDataParallel would average the gradients itself: pass its .module",
        ),
    ):
        if failed:
            raise ConfigurationError(message)

    for name, one in combined.named_modules():
        renormalizes = isinstance(one, nn.Embedding | nn.EmbeddingBag) and one.max_norm
        if renormalizes and trainable_parameters(one):
            raise ConfigurationError(
                f"{name} has max_norm, which modifies its weight in place, differently on each "
                "worker: omit max_norm and apply torch.renorm to the embeddings in forward"
            )

    _check_aliases(combined)


def _check_aliases(module: Any) -> None:
    """Raise ConfigurationError if another tensor shares memory with a trainable parameter."""
    named = [*module.named_parameters(), *module.named_buffers()]
    for path, part in module.named_modules():
        if not forward_pre_hooks(part):  # these recompute attributes, as for spectral_norm
            named += [(f"{path}.{name}", value) for name, value in vars(part).items()]

    trainable_ids = {*map(id, trainable_parameters(module).values())}
    storages: dict[int, list[tuple[str, Any]]] = {}
    for name, tensor in named:
        is_dense = isinstance(tensor, torch.Tensor) and tensor.layout == torch.strided
        if not is_dense or tensor.dtype not in (torch.float32, torch.float64):
            continue

        earlier = storages.setdefault(tensor.untyped_storage().data_ptr(), [])
        for other_name, other in earlier:
            if tensor is other or not trainable_ids & {id(tensor), id(other)}:
                continue
            if np.shares_memory(tensor.detach().numpy(), other.detach().numpy()):
                raise ConfigurationError(
                    f"{other_name} and {name} are different tensors that share memory, "
                    "which copies would not: tie them by assigning the same Parameter, "
                    "take the view in forward, or clone() one"
                )
        earlier.append((name, tensor))
