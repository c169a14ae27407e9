"""Every use of PyTorch's private API. Importing this module checks that the names exist."""

from collections import ChainMap, OrderedDict
from collections.abc import Callable, Iterable
from functools import cache
from operator import attrgetter
from types import SimpleNamespace
from typing import Any, cast

import torch
from torch import Tensor
from torch.optim import Optimizer
from torch.utils.hooks import RemovableHandle

from mpiddl.errors import ConfigurationError
from mpiddl_extras.pytorch.versions import VERSION_REMEDY

# The attributes of a tensor that hold its hooks, and the methods that register them.
TENSOR_HOOKS = {
    "_backward_hooks": "register_hook",
    "_post_accumulate_grad_hooks": "register_post_accumulate_grad_hook",
}


def require(owner: Any, *paths: str) -> None:
    """Raise ConfigurationError unless `owner` has all the dotted attributes in `paths`."""
    for path in paths:
        try:
            attrgetter(path)(owner)
        except AttributeError:
            raise ConfigurationError(
                f"PyTorch {torch.__version__} lacks {path}, which mpiddl uses. {VERSION_REMEDY}"
            ) from None


require(torch._C, "_current_autograd_node", "_functions.AccumulateGrad", "_is_any_autocast_enabled")
require(torch, "autograd.Variable._execution_engine.queue_callback")
require(torch, "nn.modules.batchnorm._BatchNorm", "_C._InferenceMode")
require(torch, "_lazy_clone", "_C._is_cow_tensor", "_C._autograd.SavedTensor.data")
require(torch.Tensor, "_version", "_indices", "_values", *TENSOR_HOOKS)
require(torch.nn.Module(), "_buffers", "_parameters", "_forward_pre_hooks", "_backward_pre_hooks")
require(torch.nn.Module(), "_load_state_dict_pre_hooks")

BatchNorm = torch.nn.modules.batchnorm._BatchNorm  # the base class of all batch normalizations
AccumulateGrad = torch._C._functions.AccumulateGrad  # the autograd node of a leaf
InferenceMode = torch._C._InferenceMode  # as `torch.inference_mode`, at a fraction of its cost
autocast_enabled = torch._C._is_any_autocast_enabled
tensor_version = attrgetter("_version")  # in-place operations increase it
lazy_clone = torch._lazy_clone  # a copy that shares memory until it is written or its address read
is_lazy_clone = torch._C._is_cow_tensor
own_buffers = attrgetter("_buffers")  # of a module: the mutable dict, without its submodules'
own_parameters = attrgetter("_parameters")
forward_pre_hooks = attrgetter("_forward_pre_hooks")


def has_backward_hooks(owners: Iterable[Any]) -> bool:
    """Return whether any of these tensors and modules has a hook for the backward pass."""
    names = (*TENSOR_HOOKS, "_backward_pre_hooks")
    return any(getattr(owner, name, None) for owner in owners for name in names)


def runs_last(parameter: Tensor, handle: RemovableHandle) -> bool:
    """Return whether `handle` is the last post-accumulate hook; if not, it is from now on."""
    hooks = parameter._post_accumulate_grad_hooks
    if len(hooks) == 1 or next(reversed(hooks)) == handle.id:
        return True
    hooks[handle.id] = hooks.pop(handle.id)  # autograd ignores the order of `move_to_end`
    return False


def before_post_hooks(optimizer: Optimizer, hook: Callable[[], None]) -> RemovableHandle | None:
    """Call `hook` between a step of `optimizer` and its post-hooks; return None if it has none."""
    hooks = optimizer._optimizer_step_post_hooks
    if not hooks:
        return None
    handle = optimizer.register_step_post_hook(lambda *_: hook())
    cast(OrderedDict[int, object], hooks).move_to_end(handle.id, last=False)
    return handle


def tensors_in(value: object) -> list[Tensor]:
    """Return the tensors in a module's output, as DDP finds them."""
    return list(torch.nn.parallel.distributed._find_tensors(value))


def sparse_parts(tensor: Tensor) -> tuple[Tensor, Tensor]:
    """Return the indices and values of a sparse tensor without coalescing it."""
    return tensor._indices(), tensor._values()


class LoadPreHook(ChainMap[Any, Any]):
    """Calls `hook({parameter: value}, assign)` before `module.load_state_dict`, until `remove`.

    It stands in for the module's dict of hooks, so that pickles and copies get that dict alone.
    """

    def __init__(self, module: Any, hook: Callable[[dict[Tensor, object], bool], None]) -> None:
        def call(state_dict: Any, prefix: str, metadata: dict[str, Any], *others: Any) -> None:
            named = ((prefix + name, own) for name, own in module.named_parameters(recurse=False))
            loaded = {parameter: state_dict[key] for key, parameter in named if key in state_dict}
            hook(loaded, metadata.get("assign_to_params_buffers", False))

        super().__init__(module._load_state_dict_pre_hooks, {id(self): call})
        self.module = module
        module._load_state_dict_pre_hooks = self

    def __reduce_ex__(self, protocol: Any) -> Any:
        return self.maps[0].__reduce_ex__(protocol)

    def remove(self) -> None:
        """Remove the hook; another optimizer may have added its own since."""
        self.maps[1].clear()
        while isinstance(hooks := self.module._load_state_dict_pre_hooks, LoadPreHook):
            if hooks.maps[1]:
                break
            self.module._load_state_dict_pre_hooks = hooks.maps[0]


def ignored_names(model: torch.nn.Module) -> set[str]:
    """Return the parameters and buffers that DistributedDataParallel is told to leave alone."""
    return set(getattr(model, "_ddp_params_and_buffers_to_ignore", ()))


def in_ddp_forward() -> bool:
    """Return whether a DistributedDataParallel is running its forward pass."""
    require(torch.nn.parallel.DistributedDataParallel, "_active_ddp_module")
    return torch.nn.parallel.DistributedDataParallel._active_ddp_module is not None


def renew_accumulator(parameter: Tensor) -> None:
    """Give later graphs a new `AccumulateGrad` node, as PyTorch does when the dtype changes."""
    data = parameter.data
    other_dtype = torch.float32 if data.dtype == torch.float64 else torch.float64
    parameter.data = data.new_empty(0, dtype=other_dtype)
    parameter.data = data


def in_backward() -> bool:
    """Return whether this thread is running a backward pass."""
    return torch._C._current_autograd_node() is not None


def custom_function(kind: type) -> Any:
    """Return the `autograd.Function` whose nodes have class `kind`, or None for built-in ones."""
    return getattr(kind, "_forward_cls", None)


@cache
def saved_tensor_attrs(kind: type) -> list[str]:
    """Return the attributes in which autograd nodes of class `kind` keep their saved tensors."""
    return [name for name in dir(kind) if name.startswith("_raw_saved_")]


def after_backward(function: Callable[[], None]) -> None:
    """Call `function` at the end of the outermost backward pass; use from an autograd hook."""

    def on_pass_end() -> None:
        # Reentrant checkpointing runs a nested pass inside a node of the outer one.
        outer = torch._C._current_autograd_node()
        next_nodes = [node for node, _ in getattr(outer, "next_functions", ()) if node is not None]
        if not next_nodes:
            function()
            return

        def on_outer_resume(gradients: object) -> None:
            handle.remove()
            after_backward(function)

        handle = next_nodes[0].register_prehook(on_outer_resume)

    torch.autograd.Variable._execution_engine.queue_callback(on_pass_end)


# The process group. Some builds of PyTorch lack torch.distributed, so it is looked up on use.

GROUP_METHODS = ("_start_coalescing",)  # they need a backend written in C++


class NoBackend(ConfigurationError, RuntimeError):
    """A group has no backend for a device; PyTorch asks for one by catching a RuntimeError."""


class GroupWithoutBackend:
    """What PyTorch would otherwise look up in a group's backends, which are written in C++."""

    _device_types = (torch.device("cpu"),)  # where objects and checkpoints are exchanged
    description = "undefined"
    calls = 0  # of collectives

    def _get_sequence_number_for_group(self) -> int:
        return self.calls

    def _set_group_desc(self, description: str) -> None:
        self.description = description

    def _get_backend(self, device: Any) -> Any:
        if device not in self._device_types:
            raise NoBackend(
                f"the mpiddl process group does not implement _get_backend for {device}: use "
                "all_reduce, broadcast, all_gather or another basic collective"
            )
        return self


def collective_calls(size: int) -> int:
    """Return the calls of the default group so far; 0 unless it counts and has `size` ranks."""
    dist = torch.distributed
    group = dist.group.WORLD if dist.is_available() else None
    if group is None or group.size() != size:
        return 0
    try:
        return int(group._get_sequence_number_for_group())
    except RuntimeError:  # of PyTorch's backends, only Gloo, NCCL and UCC count
        return 0


def register_backend(name: str, create: Callable[..., Any]) -> None:
    """Register the backend `name`, in place of an earlier one."""
    dist = torch.distributed
    dist.Backend.register_backend(name, create, extended_api=True, devices=["cpu", "cuda"])

    # The flight recorder cannot attach to a group that is written in Python. It skips these.
    require(dist, "distributed_c10d._FR_SELF_RECORDING_BACKENDS")
    dist.distributed_c10d._FR_SELF_RECORDING_BACKENDS.add(name)


def work_class() -> Any:
    """Return a base class for a receive in flight, whose `source` is the sender's rank."""
    require(torch, "_C._distributed_c10d._create_work_from_future", "distributed.Work._source_rank")
    return type("Work", (torch.distributed.Work,), {"_source_rank": lambda self: self.source})


def completed_work(result: list[Tensor]) -> torch.distributed.Work:
    """Return the handle of a collective that has finished with the tensors `result`."""
    future: torch.futures.Future[list[Tensor]] = torch.futures.Future()
    future.set_result(result)
    work: torch.distributed.Work = torch._C._distributed_c10d._create_work_from_future(future)
    return work


# DistributedDataParallel under `python -m mpiddl launch`.


class NoOpReducer:
    """The calls of DDP to its reducer and its logger that need no action; it stands in for both."""

    def prepare_for_forward(self) -> None:
        """Do nothing."""

    _rebuild_buckets = _set_static_graph = _delay_all_reduce = prepare_for_forward
    _check_reducer_finalized = set_runtime_stats_and_log = prepare_for_forward

    def set_error_and_log(self, message: str) -> None:
        """Do nothing; DDP raises the error itself."""

    def _get_ddp_logging_data(self) -> Any:
        return SimpleNamespace(strs_map={}, ints_map={})


# What DDP calls on its reducer only for features that need the real one.
REDUCER_FEATURES = {
    "_set_uneven_input_join": "join()",
    "_install_post_backward_futures": "a buffer communication hook",
}


def replace_reducer(build: Callable[[Any], Any], refuse_hook: Callable[..., None]) -> None:
    """Make every DDP object use `build(ddp)` instead of allocating a reducer and its buckets.

    Its methods `before_forward` and `after_forward` are called around every forward pass.
    """
    ddp = torch.nn.parallel.DistributedDataParallel
    require(ddp, "_ddp_init_helper", "_pre_forward", "_post_forward", "_register_builtin_comm_hook")

    def initialize(self: Any, *arguments: Any, **options: Any) -> None:
        self.reducer = self.logger = build(self)

    pre_forward = ddp._pre_forward
    post_forward = ddp._post_forward

    def notify_and_pre_forward(self: Any, *inputs: Any, **options: Any) -> Any:
        self.reducer.before_forward()
        return pre_forward(self, *inputs, **options)

    def notify_and_post_forward(self: Any, output: object) -> Any:
        self.reducer.after_forward(output)
        return post_forward(self, output)

    ddp._pre_forward = notify_and_pre_forward
    ddp._post_forward = notify_and_post_forward
    ddp._ddp_init_helper = initialize
    ddp._register_builtin_comm_hook = refuse_hook
    for name in ("_pre_forward", "_post_forward"):  # torch.compile must not trace communication
        setattr(ddp, name, torch.compiler.disable(getattr(ddp, name)))


def bypasses_reducer(ddp: Any) -> str:
    """Return the option with which `ddp` averages gradients without its reducer, or ""."""
    if getattr(ddp, "_use_python_reducer", False):
        return 'optimize_ddp="python_reducer"'
    return "delay_all_reduce_named_params" if getattr(ddp, "_delay_all_reduce_params", ()) else ""
