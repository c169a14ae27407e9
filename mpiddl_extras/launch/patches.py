"""What the launcher replaces in PyTorch before the script is imported.

The script sees:

- torchrun's variables, but nothing listens at MASTER_ADDR. Where ranks share a machine,
  OMP_NUM_THREADS defaults to 1. Without a GPU, ACCELERATE_USE_CPU defaults to true.
- Ranks that are numbered host by host, so RANK can differ from the rank in COMM_WORLD. A script
  that passes another numbering to `init_process_group` gets that one.
- Workers only. Five ranks with `ps:servers=1` have WORLD_SIZE=4, as `mpiddl.size()` says too.
- A process group over MPI, whichever backend it asks for. Its `timeout`, by default 30 minutes,
  also covers the variant's exchanges, but not closing. A wait of one minute is reported.
- Its own DDP object, with `no_sync()`, unused and ignored parameters, static graphs and subgroups.
  The variant's schedule replaces `bucket_cap_mb`. Post-accumulate hooks run before the average.
- A heap that keeps room for the gradients, once it wraps a model on the CPU. Its own MALLOC_
  variables stay in force.
- Neither Gloo's name and error messages, nor DDP's private logging data.

Where gradients are averaged, a write to the weights on one rank makes the replicas differ, as under
DDP. A warning says so within 100 steps. Of all writes, only `load_state_dict` clears residuals.
With local steps, parameters that no optimizer steps are not exchanged.

These end the job with an error:

    communication hooks, `mixed_precision`,      use --variant fp16, or `torch.autocast`
    `delay_all_reduce_named_params`
    complex parameters                           use `torch.view_as_complex` in `forward`
    `join()`                                     use a variant that allows unequal steps
    FSDP                                         use DDP
    `multiprocessing.spawn`, `ddp_spawn`         call the function; use strategy="ddp"
    training a copied or unpickled DDP object    wrap its `module` again
    `init_sync=False` with unequal parameters    leave it out
    a backward pass after one that raised        restart from a checkpoint
    dedicated servers for DDP on a subgroup      use `ps` without `servers=`
    starting mpiddl with torchrun or the like    use mpirun

The exit code is 2 if several workers trained without a DDP object although a variant was given, if
a wrapped model was trained but nothing was exchanged, or if the script saved one worker's own model
after its last step.
"""

import os
from collections.abc import Callable
from datetime import timedelta
from functools import wraps
from importlib import import_module
from importlib.util import find_spec
from typing import Any, NoReturn

import torch
import torch.distributed as dist
import torch.distributed.fsdp as fsdp
from mpi4py import MPI
from torch import nn
from torch.distributed import device_mesh, distributed_c10d
from torch.nn.parallel import DistributedDataParallel
from torch.optim import Optimizer
from torch.optim.optimizer import (
    register_optimizer_step_post_hook,
    register_optimizer_step_pre_hook,
)

from mpiddl.comm.guard import duplicate
from mpiddl.errors import ConfigurationError
from mpiddl.system.signatures import signature
from mpiddl_extras.launch import distributed_checkpoint, slurm
from mpiddl_extras.launch.ddp import SessionManager
from mpiddl_extras.launch.group import ScriptGroup
from mpiddl_extras.launch.messages import refuse
from mpiddl_extras.pytorch import internals
from mpiddl_extras.pytorch.flat import tensor_checksum
from mpiddl_extras.pytorch.process_group import lifetime
from mpiddl_extras.pytorch.process_group.group import BACKEND, group_of
from mpiddl_extras.pytorch.versions import with_version_note

NO_SPAWN = (
    "mpirun has started the processes, so call the function directly with the rank in LOCAL_RANK; "
    'in Lightning use strategy="ddp"'
)


@with_version_note
def install(workers: MPI.Intracomm, manager: SessionManager) -> None:
    """Give the script the ranks of `workers`, and hand its DDP objects to `manager`."""
    _patch_process_groups(workers, manager)
    slurm.reveal(workers)
    _patch_ddp(manager)
    _patch_optimizers(manager)
    is_auto = manager.settings.plan is not None
    if manager.sends_updates or is_auto:
        _patch_looks(manager)
        _patch_safetensors(manager)
        distributed_checkpoint.keep_whole(manager)
    if manager.has_state or is_auto:
        distributed_checkpoint.install(manager.optimizers.hooks)
    if manager.settings.log:
        _patch_backward(manager)
    for name in ("spawn", "start_processes"):
        _forbid(torch.multiprocessing, name, f"torch.multiprocessing.{name}", NO_SPAWN)
    for owner, name in ((fsdp.FullyShardedDataParallel, "__init__"), (fsdp, "fully_shard")):
        _forbid(owner, name, "FSDP", "variants need whole replicas, so use DistributedDataParallel")
    if not (torch.cuda.is_available() or torch.backends.mps.is_available()):
        # Otherwise Accelerate and Hugging Face's Trainer ignore the other ranks.
        os.environ.setdefault("ACCELERATE_USE_CPU", "true")


def _install(owner: type, **methods: Callable[..., object]) -> None:
    for name, method in methods.items():
        setattr(owner, name, method)


def _forbid(owner: object, name: str, feature: str, remedy: str) -> None:
    if hasattr(owner, name):
        setattr(owner, name, wraps(getattr(owner, name))(lambda *_, **__: refuse(feature, remedy)))


def _replace(name: str, function: Callable[[dict[str, Any]], Any]) -> None:
    """Replace a function of torch.distributed by one that takes its arguments by name."""
    original = getattr(dist, name)

    @wraps(original)
    def replacement(*arguments: Any, **options: Any) -> Any:
        return function(signature(original).bind(*arguments, **options).arguments)

    for module in (dist, distributed_c10d, device_mesh):
        if hasattr(module, name):
            setattr(module, name, replacement)


def _numbered(
    workers: MPI.Intracomm, rank: int, by_order: dict[tuple[int, ...], MPI.Intracomm]
) -> MPI.Intracomm:
    """Return `workers` in the script's order, if each has passed another `rank`; collective.

    `by_order` keeps the results, so that a script with many trials needs no more communicators.
    """
    comm = duplicate(workers)
    ranks = comm.allgather(rank)
    comm.Free()
    usual = list(range(workers.size))
    if ranks == usual or set(ranks) != set(usual):
        return workers
    os.environ["RANK"] = os.environ["ROLE_RANK"] = str(rank)
    order = tuple(ranks)
    if order not in by_order:
        by_order[order] = MPI.Intracomm(workers.Split(0, rank))
    return by_order[order]


def _patch_process_groups(workers: MPI.Intracomm, manager: SessionManager) -> None:
    ScriptGroup.manager = manager
    process = os.getpid()
    by_order: dict[tuple[int, ...], MPI.Intracomm] = {}

    def init_process_group(given: dict[str, Any]) -> None:
        if os.getpid() != process:
            refuse("a process group in a child process", NO_SPAWN)
        if given.get("enable_reconfigure"):
            refuse("enable_reconfigure of init_process_group", "restart from a checkpoint")
        members = _numbered(workers, given.get("rank", -1), by_order)
        for name, value in {"rank": members.rank, "world_size": members.size}.items():
            if given.get(name, -1) not in (-1, value):
                raise ConfigurationError(
                    f"the script passed {name}={given[name]} to init_process_group, but it is "
                    f"{value} here: leave it out, or read it from {name.upper()}"
                )
        lifetime.initialize(members, given.get("timeout"), ScriptGroup)

    original_new_group = dist.new_group

    @with_version_note
    def new_group(given: dict[str, Any]) -> Any:
        given.pop("device_id", None)
        given.update(backend=BACKEND, pg_options=None)
        return original_new_group(**given)

    def monitored_barrier(given: dict[str, Any]) -> None:
        group = given.get("group") or dist.group.WORLD
        timeout = given.get("timeout")
        if dist.get_rank(group) >= 0 and isinstance(group, ScriptGroup):
            group.monitored_barrier(timedelta(0, timeout) if type(timeout) is float else timeout)

    for function in (init_process_group, new_group, monitored_barrier):
        _replace(function.__name__, function)


def _require_equal_parameters(ddp: DistributedDataParallel) -> None:
    """Refuse replicas that DDP would leave different, since training starts from rank 0's."""
    named = ddp.module.named_parameters()
    shared = [tensor.data for name, tensor in named if name not in ddp.parameters_to_ignore]
    own = tuple(map(tensor_checksum, shared))
    if len(set(group_of(ddp).comm.allgather(own))) > 1:
        refuse("init_sync=False for parameters that differ between ranks", "leave it out")


def _patch_ddp(manager: SessionManager) -> None:
    def refuse_hook(ddp: DistributedDataParallel, *arguments: Any, **options: Any) -> NoReturn:
        hook = options.get("hook") or arguments[-1]
        remedy = "remove it and compress with the variant, as in --variant fp16, bf16 or powersgd"
        refuse(f"the communication hook {getattr(hook, '__name__', hook)}", remedy)

    construct = DistributedDataParallel.__init__

    @wraps(construct)
    @with_version_note
    def construct_and_attach(ddp: DistributedDataParallel, *arguments: Any, **options: Any) -> None:
        bound = signature(construct).bind(ddp, *arguments, **options)
        given = bound.arguments
        if given.get("device_ids") in (["cpu"], [torch.device("cpu")]):  # as for a GPU; DDP raises
            given["device_ids"] = given["output_device"] = None
        if given.get("mixed_precision") is not None:
            refuse("mixed_precision of DistributedDataParallel", "use torch.autocast")
        construct(*bound.args, **bound.kwargs)
        if not given.get("init_sync", True):
            _require_equal_parameters(ddp)
        manager.attach(ddp)

    internals.replace_reducer(manager.reducer_for, refuse_hook)
    _install(DistributedDataParallel, __init__=construct_and_attach, register_comm_hook=refuse_hook)


def _patch_optimizers(manager: SessionManager) -> None:
    construct = torch.optim.Optimizer.__init__
    scaled_step = torch.amp.GradScaler.step

    @wraps(construct)
    def construct_and_watch(optimizer: Optimizer, *arguments: Any, **options: Any) -> None:
        construct(optimizer, *arguments, **options)
        manager.hooks.watch(optimizer)

    @wraps(scaled_step)
    def step_or_skip(
        scaler: torch.amp.GradScaler, optimizer: Optimizer, *arguments: Any, **options: Any
    ) -> Any:
        manager.optimizers.scalers[getattr(optimizer, "optimizer", optimizer)] = scaler
        before = manager.hooks.begun
        result = scaled_step(scaler, optimizer, *arguments, **options)
        if manager.hooks.begun == before:
            manager.hooks.skip_step(optimizer)
        return result

    _install(Optimizer, __init__=construct_and_watch)
    _install(torch.amp.GradScaler, step=step_or_skip)
    register_optimizer_step_pre_hook(torch.compiler.disable(manager.hooks.before_step))
    register_optimizer_step_post_hook(torch.compiler.disable(manager.hooks.after_step))


def _patch_looks(manager: SessionManager) -> None:
    """Tell the sessions when their models are saved or evaluated; hooks would end up in pickles."""
    original_state_dict = nn.Module.state_dict
    original_save = torch.save
    original_train = nn.Module.train
    original_cpu = nn.Module.cpu
    before_evaluation = torch.compiler.disable(manager.before_evaluation)

    @wraps(original_state_dict)
    def state_dict(module: nn.Module, *arguments: Any, **options: Any) -> Any:
        if session := manager.by_module.get(id(module)):
            manager.before_save(session)
        return original_state_dict(module, *arguments, **options)

    @wraps(original_save)
    def save(obj: object, *arguments: Any, **options: Any) -> None:
        parts = obj.values() if isinstance(obj, dict) else [obj]
        pickled = {
            id(one) for part in parts if isinstance(part, nn.Module) for one in part.modules()
        }
        for key, session in list(manager.by_module.items()):
            if key in pickled:
                manager.before_save(session)
            if not torch.is_storage(obj):  # as when a tensor is pickled for a collective
                session.common.note_write("torch")
        original_save(obj, *arguments, **options)

    @wraps(original_train)
    def train(module: nn.Module, mode: bool = True) -> nn.Module:
        if not mode:
            before_evaluation(module)
        return original_train(module, mode)

    @wraps(original_cpu)
    def cpu(module: nn.Module) -> nn.Module:  # as at the end of Lightning's `fit`
        before_evaluation(module)
        return original_cpu(module)

    _install(nn.Module, state_dict=state_dict, train=train, cpu=cpu)
    torch.save = torch.serialization.save = save  # pickle looks for it in its module


def _patch_safetensors(manager: SessionManager) -> None:
    """Tell the sessions when safetensors writes, as it does for Accelerate and Transformers."""
    if not find_spec("safetensors"):
        return
    module = import_module("safetensors.torch")

    def noting(original: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(original)
        def write(*arguments: Any, **options: Any) -> Any:
            for session in list(manager.sessions):
                session.common.note_write("safetensors")
            return original(*arguments, **options)

        return write

    vars(module).update(save=noting(module.save), save_file=noting(module.save_file))


def _patch_backward(manager: SessionManager) -> None:
    """Give the scalar of each backward pass to the sessions that it reaches, as the loss to log.

    A step's loss is the sum over the passes that make up its gradient, without a GradScaler's
    scale. So it is the mean over accumulated batches if the script divides by their number.
    """
    original = torch.autograd.backward  # which `Tensor.backward` calls

    @wraps(original)
    def backward(tensors: Any, grad_tensors: Any = None, *arguments: Any, **options: Any) -> None:
        is_loss = grad_tensors is None and isinstance(tensors, torch.Tensor)
        sessions = list(manager.sessions) if is_loss else []
        for session in sessions:
            session.passes.is_reached = False
            losses = session.step.losses
            if losses and all(tensor.grad is None for tensor in session.flat.parameters):
                losses.clear()  # the script has discarded their gradients
        original(tensors, grad_tensors, *arguments, **options)
        for session in sessions:
            if session.passes.is_reached and (probe := session.exchange.probe):
                loss = tensors.detach()
                session.step.losses.append(loss / (1 if probe.scale is None else probe.scale))

    torch.autograd.backward = backward
