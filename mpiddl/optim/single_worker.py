"""Run an inner and outer optimizer pair on a single worker, with one round per step."""

from mpiddl.arrays import Array, namespace
from mpiddl.optim import Optimizer, apply_optimizer


class SingleWorker:
    """An inner and an outer optimizer combined into one, for vectors like `like` (b,)."""

    def __init__(self, inner: Optimizer, outer: Optimizer, like: Array) -> None:
        self.inner = inner
        self.outer = outer
        self.update = namespace(like).empty_like(like)

    def apply(self, x: Array, direction: Array, t: int) -> None:
        """Compute the inner optimizer's update and apply it to `x` (b,) with the outer one."""
        self.update[...] = x
        apply_optimizer(self.inner, x, direction, t)
        self.update -= x
        x += self.update
        apply_optimizer(self.outer, x, self.update, t)
