"""One PyTorch training loop, made distributed by DDP or by `DistributedOptimizer`."""

import time
from collections.abc import Callable
from typing import Any, NamedTuple, Self

from torch.distributed.algorithms.ddp_comm_hooks import (
    default_hooks,
    post_localSGD_hook,
    powerSGD_hook,
)
from torch.distributed.algorithms.model_averaging.averagers import PeriodicModelAverager
from torch.distributed.optim import PostLocalSGDOptimizer
from torch.nn.parallel import DistributedDataParallel

from mpiddl_extras.pytorch import DistributedOptimizer, RuleOptimizer

Strategy = Callable[[Any, Any], tuple[Any, Any]]  # wraps a module and its optimizer


class TorchWorkload(NamedTuple):
    """What is trained; `make_optimizer` takes the parameters, and `loss` the module and step."""

    make_module: Callable[[], Any]
    make_optimizer: Callable[[Any], Any]
    loss: Callable[[Any, int], Any]


def ddp(module: Any, optimizer: Any, **options: Any) -> tuple[Any, Any]:
    """Wrap the module in DistributedDataParallel."""
    return DistributedDataParallel(module, **options), optimizer


def ddp_hook(
    name: str, module: Any, optimizer: Any, rank: int = 1, period: int = 1, bucket_cap_mb: int = 100
) -> tuple[Any, Any]:
    """Wrap the module in DDP with a built-in hook.

    The default is one bucket: with several, Gloo can order PowerSGD's all-reduces differently on
    two ranks.
    """
    wrapped = DistributedDataParallel(module, bucket_cap_mb=bucket_cap_mb)
    state = None
    if name == "post_localSGD":
        hooks = post_localSGD_hook
        state = hooks.PostLocalSGDState(
            process_group=None,
            subgroup=None,
            start_localSGD_iter=0,
            post_local_gradient_allreduce=False,
        )
        averager = PeriodicModelAverager(period, warmup_steps=period - 1)
        optimizer = PostLocalSGDOptimizer(optimizer, averager)
    elif name == "powerSGD":
        hooks = powerSGD_hook
        state = powerSGD_hook.PowerSGDState(
            process_group=None, matrix_approximation_rank=rank, start_powerSGD_iter=2
        )
    else:
        hooks = default_hooks

    wrapped.register_comm_hook(state, getattr(hooks, f"{name}_hook"))
    return wrapped, optimizer


def mpiddl_strategy(variant: str, outer: str | None = None) -> Strategy:
    """Return the strategy that wraps the optimizer in a `DistributedOptimizer`."""
    return lambda module, inner: (module, DistributedOptimizer(module, inner, variant, outer=outer))


class Loop:
    """One rank's training of `workload` by `strategy`; all calls are collective."""

    def __init__(self, workload: TorchWorkload, strategy: Strategy) -> None:
        self.module = workload.make_module()
        self.loss = workload.loss
        self.step = 0
        inner = workload.make_optimizer(self.module.parameters())
        self.wrapped, self.optimizer = strategy(self.module, inner)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if isinstance(self.optimizer, DistributedOptimizer | RuleOptimizer):
            self.optimizer.__exit__(kind, error, trace)

    def train(self, steps: int) -> float:
        """Take `steps` steps and return their seconds."""
        began = time.perf_counter()
        for _ in range(steps):
            self.optimizer.zero_grad()
            self.loss(self.wrapped, self.step).backward()
            self.optimizer.step()
            self.step += 1
        return time.perf_counter() - began
