"""One PyTorch training loop, made distributed by DDP or by `DistributedOptimizer`."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any, NamedTuple, Self

from torch.nn.parallel import DistributedDataParallel

from mpiddl.pytorch import DistributedOptimizer

Method = Callable[[Any, Any], tuple[Any, Any]]  # wraps a module and its optimizer


class Workload(NamedTuple):
    """Builds a module and the optimizer of its parameters; `loss` takes the module and the step."""

    module: Callable[[], Any]
    optimizer: Callable[[Any], Any]
    loss: Callable[[Any, int], Any]


def ddp(module: Any, optimizer: Any) -> tuple[Any, Any]:
    """Wrap the module in DistributedDataParallel with its default options."""
    return DistributedDataParallel(module), optimizer


def distributed(variant: str, outer: str | None = None) -> Method:
    """Return the method that wraps the optimizer in a `DistributedOptimizer`."""
    return lambda module, inner: (module, DistributedOptimizer(module, inner, variant, outer=outer))


class Loop:
    """One rank's training of `workload` by `method`; all calls are collective."""

    def __init__(self, workload: Workload, method: Method) -> None:
        self.module, self.loss, self.step = workload.module(), workload.loss, 0
        inner = workload.optimizer(self.module.parameters())
        self.wrapped, self.optimizer = method(self.module, inner)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if isinstance(self.optimizer, DistributedOptimizer):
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
