"""Which parameters a `DistributedOptimizer` manages, and checks that nothing else does."""

import gc
from collections.abc import Mapping

import torch
from torch import Tensor, nn
from torch.nn.modules.module import register_module_module_registration_hook
from torch.optim import Optimizer
from torch.utils.hooks import RemovableHandle

from mpiddl.errors import ConfigurationError
from mpiddl.runtime.session import Session

MANAGED_PARAM_IDS: set[int] = set()  # of all open optimizers
WRAPPERS = ("DistributedDataParallel", "FullyShardedDataParallel")
WRAP_EACH_HINT = (
    "for several optimizers, wrap each with torch.nn.ParameterList(its parameters) as the model"
)


def parameters_of(optimizer: Optimizer) -> list[Tensor]:
    """Return the parameters of all groups of `optimizer`."""
    return [parameter for group in optimizer.param_groups for parameter in group["params"]]


def states_like(parameter: Tensor, optimizer: Optimizer) -> dict[str, Tensor]:
    """Return the plain tensors in the state of `parameter` that could hold its weights."""
    return {
        key: value
        for key, value in optimizer.state.get(parameter, {}).items()
        if type(value) in (torch.Tensor, torch.nn.Parameter)
        and (value.shape, value.layout) == (parameter.shape, parameter.layout)
        and value.is_floating_point()
    }


def parameter_ids(optimizer: Optimizer) -> set[int]:
    """Return the ids of the parameters of `optimizer`."""
    return set(map(id, parameters_of(optimizer)))


def named_parameters(model: nn.Module, optimizer: Optimizer) -> dict[str, Tensor]:
    """Return the parameters of the model, then the optimizer's others, by name."""
    if not isinstance(model, torch.nn.Module) or not isinstance(optimizer, torch.optim.Optimizer):
        raise ConfigurationError(
            f"expected a module and an optimizer, got {type(model).__name__} and "
            f"{type(optimizer).__name__}: use DistributedOptimizer(model, optimizer, variant)"
        )
    is_ddp = isinstance(model, torch.nn.parallel.DistributedDataParallel)
    if is_ddp or isinstance(vars(optimizer).get("_exchange"), Session):
        raise ConfigurationError(
            "the model or the optimizer is already distributed: pass the unwrapped one"
        )

    named: dict[str, Tensor] = dict(model.named_parameters())
    for name, tensor in (named | dict(model.named_buffers())).items():
        if torch.nn.parameter.is_lazy(tensor):
            raise ConfigurationError(f"{name} is not initialized: run one forward pass first")

    known = {id(parameter) for parameter in named.values()}
    optimized = parameters_of(optimizer)
    others = [one for one in optimized if id(one) not in known]
    if len(others) == len(optimized) and any(one.requires_grad for one in named.values()):
        raise ConfigurationError(
            "the optimizer has none of the model's parameters: build it from model.parameters()"
        )
    return named | {f"optimizer.{index}": one for index, one in enumerate(others)}


def require_unmanaged(trainable: Mapping[str, Tensor]) -> None:
    """Refuse parameters that are managed already."""
    for name, parameter in trainable.items():
        if id(parameter) in MANAGED_PARAM_IDS:
            raise ConfigurationError(
                f"parameter {name} belongs to another open DistributedOptimizer: close that one; "
                f"{WRAP_EACH_HINT}"
            )


def require_available(trainable: Mapping[str, Tensor], optimizer: Optimizer, exact: bool) -> None:
    """Refuse parameters that are managed already or, unless `exact`, are not in `optimizer`.

    Nothing resets the gradient of such a parameter, and compression would mix it with the others.
    """
    require_unmanaged(trainable)
    optimized = parameter_ids(optimizer)
    for name, parameter in trainable.items():
        if not exact and id(parameter) not in optimized:
            raise ConfigurationError(
                f"parameter {name} is trainable but not in the optimizer, which only uncompressed "
                f"bsp / allreduce supports: freeze it with requires_grad_(False); {WRAP_EACH_HINT}"
            )


def require_process_group(model: nn.Module, workers: int) -> None:
    """Refuse a SyncBatchNorm that would silently use the statistics of this rank alone."""
    distributed = torch.distributed
    size = distributed.get_world_size() if _has_process_group() else 1
    for name, module in model.named_modules():
        if isinstance(module, torch.nn.SyncBatchNorm) and module.process_group is None:
            if size != workers:
                raise ConfigurationError(
                    f"{name or 'the model'} is a SyncBatchNorm, which needs torch.distributed on "
                    f"the {workers} workers, but it spans {size}: call "
                    "mpiddl.pytorch.init_process_group() first, or use BatchNorm"
                )


def _has_process_group() -> bool:
    return bool(torch.distributed.is_available() and torch.distributed.is_initialized())


def refuse_second_reducer(managed: set[int]) -> list[RemovableHandle]:
    """Refuse wrappers that would average the gradients of `managed` too; return the hooks.

    A new one fails in its constructor. One that exists may never be used again, so it fails in its
    next forward pass; nothing but the garbage collector knows of it.
    """

    def refuse(wrapper: nn.Module, module: nn.Module) -> None:
        if not managed.isdisjoint(map(id, module.parameters())):
            raise ConfigurationError(
                f"{type(wrapper).__name__} and a DistributedOptimizer would both average the "
                "gradients of this model: remove one of them. If a framework adds the wrapper, "
                "remove the DistributedOptimizer and start the script with python -m mpiddl launch"
            )

    def on_submodule(parent: nn.Module, name: str, module: nn.Module) -> None:
        if module is not None and _is_wrapper(type(parent)):
            refuse(parent, module)

    hooks = [register_module_module_registration_hook(on_submodule)]
    for one in gc.get_objects() if _has_process_group() else ():
        if issubclass(type(one), torch.nn.parallel.DistributedDataParallel):
            if hasattr(one, "module") and not managed.isdisjoint(map(id, one.parameters())):
                hooks.append(one.register_forward_pre_hook(lambda ddp, _: refuse(ddp, ddp)))
    return hooks


def _is_wrapper(kind: type) -> bool:
    return any(base.__name__ in WRAPPERS for base in kind.__mro__)
