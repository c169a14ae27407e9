"""Stochastic gradient descent: x <- x - gam_t direction.

Source  Robbins & Monro, "A stochastic approximation method", Ann. Math. Stat., 1951.
Paper   x <- x - gam_t g
Notation g `direction` | gam_t `rate`
Cost    one scratch block
"""

from __future__ import annotations

from dataclasses import dataclass

from mpiddl.arrays import ENTRIES, Array, namespace, parts
from mpiddl.optim import Optimizer, optimizers
from mpiddl.optim.weight_decay import WeightDecay

__all__ = ["SGD"]


@optimizers.register("sgd")
@dataclass(frozen=True)
class SGD(WeightDecay):
    """Plain SGD, with optional weight decay."""

    @property
    def as_it_is(self) -> bool:
        """Whether, as the outer optimizer, it applies the aggregated update unchanged."""
        return self.rate == 1 and not self.weight_decay

    def open(self, like: Array, layers: tuple[slice, ...]) -> Optimizer:
        """Return an optimizer for vectors like `like` (b,)."""
        return self.penalized(_SGD(self, like), like)


class _SGD:
    def __init__(self, config: SGD, like: Array) -> None:
        self.rule, self.multiply = config, namespace(like).multiply
        self.scratch = namespace(like).empty(min(like.size, ENTRIES), like.dtype)

    def apply(self, x: Array, direction: Array, t: int) -> None:
        rate = self.rule.at(t)
        if rate == 1:  # an outer SGD(1) applies the average unchanged
            x -= direction
            return
        for part in parts(x.size):
            step = self.scratch[: part.stop - part.start]
            self.multiply(direction[part], rate, out=step)
            x[part] -= step
