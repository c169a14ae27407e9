"""What the launcher replaces in PyTorch before the script is imported."""

from __future__ import annotations

import os
from collections.abc import Callable
from functools import wraps
from inspect import signature
from typing import Any, NoReturn

import torch
import torch.distributed as dist
import torch.distributed.fsdp as fsdp
from torch.distributed import device_mesh, distributed_c10d
from torch.nn.parallel import DistributedDataParallel
from torch.optim.optimizer import (
    register_optimizer_step_post_hook,
    register_optimizer_step_pre_hook,
)

from mpiddl.errors import ConfigurationError
from mpiddl.launch.ddp import NoOpOptimizer, SessionManager, refuse
from mpiddl.pytorch import internals, process_group

NO_SPAWN = (
    "mpirun has started the processes, so call the function directly with the rank in LOCAL_RANK; "
    'in Lightning use strategy="ddp"'
)


def install(workers: Any, manager: SessionManager) -> None:
    """Give the script the ranks of `workers`, and hand its DDP objects to `manager`."""
    _patch_process_groups(workers, manager)
    _patch_ddp(manager)
    _patch_optimizers(manager)
    if manager.settings.log:
        _patch_backward(manager)
    for name in ("spawn", "start_processes"):
        _forbid(torch.multiprocessing, name, f"torch.multiprocessing.{name}", NO_SPAWN)
    for owner, name in ((fsdp.FullyShardedDataParallel, "__init__"), (fsdp, "fully_shard")):
        _forbid(owner, name, "FSDP", "variants need whole replicas, so use DistributedDataParallel")
    if not (torch.cuda.is_available() or torch.backends.mps.is_available()):
        # Otherwise Accelerate and Hugging Face's Trainer ignore the other ranks.
        os.environ.setdefault("ACCELERATE_USE_CPU", "true")


def _forbid(owner: Any, name: str, feature: str, remedy: str) -> None:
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


def _patch_process_groups(workers: Any, manager: SessionManager) -> None:
    class ProcessGroup(process_group.ProcessGroup):
        def match_call(self, call: str) -> None:
            if process_group.on_main_thread():
                manager.pause(one for one in manager.sessions if one.group.ranks == self.ranks)
            super().match_call(call)

        def shutdown(self) -> None:
            super().shutdown()
            manager.close(one for one in manager.sessions if one.group is self)

    process, ranks = os.getpid(), {"rank": workers.rank, "world_size": workers.size}

    def init_process_group(given: dict[str, Any]) -> None:
        if os.getpid() != process:
            refuse("a process group in a child process", NO_SPAWN)
        for name, value in ranks.items():
            if given.get(name, -1) not in (-1, value):
                raise ConfigurationError(
                    f"the script passed {name}={given[name]} to init_process_group, but it is "
                    f"{value} here: leave it out, or read it from {name.upper()}"
                )
        process_group.initialize(workers, given.get("timeout"), ProcessGroup)

    new_group, overrides = dist.new_group, {"backend": process_group.BACKEND, "pg_options": None}
    _replace("init_process_group", init_process_group)
    _replace("new_group", lambda given: new_group(**given | overrides))
    _replace("monitored_barrier", lambda given: dist.barrier(given.get("group")))


def _patch_ddp(manager: SessionManager) -> None:
    def refuse_hook(ddp: Any, *arguments: Any, **options: Any) -> NoReturn:
        hook = options.get("hook") or arguments[-1]
        remedy = 'remove it and compress with the variant, as in --variant "bsp / allreduce / fp16"'
        refuse(f"the communication hook {getattr(hook, '__name__', hook)}", remedy)

    construct = DistributedDataParallel.__init__

    @wraps(construct)
    def construct_and_attach(ddp: Any, *arguments: Any, **options: Any) -> None:
        if options.get("mixed_precision") is not None:
            refuse("mixed_precision of DistributedDataParallel", "use torch.autocast")
        construct(ddp, *arguments, **options)
        manager.attach(ddp)

    internals.replace_reducer(manager.reducer_for, refuse_hook)
    DistributedDataParallel.__init__ = construct_and_attach
    DistributedDataParallel.register_comm_hook = refuse_hook


def _patch_optimizers(manager: SessionManager) -> None:
    construct, scaled_step = torch.optim.Optimizer.__init__, torch.amp.GradScaler.step

    @wraps(construct)
    def construct_and_watch(optimizer: Any, *arguments: Any, **options: Any) -> None:
        construct(optimizer, *arguments, **options)
        if not isinstance(optimizer, NoOpOptimizer):
            manager.watch(optimizer)

    @wraps(scaled_step)
    def step_or_skip(scaler: Any, optimizer: Any, *arguments: Any, **options: Any) -> Any:
        before = manager.optimizer_steps
        result = scaled_step(scaler, optimizer, *arguments, **options)
        if manager.optimizer_steps == before:
            manager.skip_step(optimizer)
        return result

    torch.optim.Optimizer.__init__, torch.amp.GradScaler.step = construct_and_watch, step_or_skip
    register_optimizer_step_pre_hook(torch.compiler.disable(manager.before_step))
    register_optimizer_step_post_hook(torch.compiler.disable(manager.after_step))


def _patch_backward(manager: SessionManager) -> None:
    """Give the scalar of each backward pass to the sessions that it reaches, as the loss to log.

    A step's loss is the sum over the passes that make up its gradient, without a GradScaler's
    scale. So it is the mean over accumulated batches if the script divides by their number.
    """
    original = torch.autograd.backward  # which `Tensor.backward` calls

    @wraps(original)
    def backward(tensors: Any, grad_tensors: Any = None, *arguments: Any, **options: Any) -> None:
        is_loss = grad_tensors is None and isinstance(tensors, torch.Tensor)
        sessions = list(manager.sessions.values()) if is_loss else []
        for session in sessions:
            session.begin_pass()
        original(tensors, grad_tensors, *arguments, **options)
        for session in sessions:
            session.end_pass(tensors)

    torch.autograd.backward = backward
