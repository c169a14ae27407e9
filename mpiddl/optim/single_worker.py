"""Run an inner and outer optimizer pair on a single worker, with one round per step."""

from __future__ import annotations

from mpiddl.arrays import Array, namespace
from mpiddl.optim import Optimizer

__all__ = ["Alone"]


class Alone:
    """An inner and an outer optimizer combined into one, for vectors like `like` (b,)."""

    def __init__(self, inner: Optimizer, outer: Optimizer, like: Array) -> None:
        # way: buffer for the inner update, x before the step minus x after it
        self.inner, self.outer, self.way = inner, outer, namespace(like).empty_like(like)

    def apply(self, x: Array, direction: Array, t: int) -> None:
        """Compute the inner optimizer's update and apply it to `x` (b,) with the outer one."""
        self.way[...] = x
        self.inner.apply(x, direction, t)
        self.way -= x
        x += self.way
        self.outer.apply(x, self.way, t)
