"""Stochastic gradient descent: x <- x - lr_t direction.

Source  Robbins & Monro, "A stochastic approximation method", Ann. Math. Stat., 1951.
Paper   x <- x - lr_t g
Cost    one scratch block
"""

from dataclasses import dataclass
from typing import Any

from mpiddl.arrays import BLOCK_ENTRIES, Array, block_slices_of, namespace
from mpiddl.arrays.kernels import fused, specialized
from mpiddl.optim import Optimizer, optimizers
from mpiddl.optim.weight_decay import WeightDecayConfig


@fused  # one kernel on a GPU
def _step(xp: Any, x: Array, g: Array, scratch: Array, rate: float) -> None:
    x -= xp.multiply(g, rate, out=scratch)


@optimizers.register("sgd")
@dataclass(frozen=True)
class SGD(WeightDecayConfig):
    """Plain SGD, with optional weight decay."""

    _remedies_by_option = WeightDecayConfig._remedies_by_option | dict.fromkeys(
        ("momentum", "beta", "nesterov"),
        "for momentum, write momentum:0.1,beta=0.9, and add nesterov=yes for Nesterov's",
    )

    @property
    def outer_is_identity(self) -> bool:
        """Whether, as the outer optimizer, it applies the aggregated update unchanged."""
        return self.rate == 1 and not self.weight_decay

    @property
    def _is_plain_sgd(self) -> bool:
        return type(self) is SGD and not self.weight_decay  # `AdaptiveStep` is a subclass

    def open(self, like: Array, layers: tuple[slice, ...]) -> Optimizer:
        """Return an optimizer for vectors like `like` (b,)."""
        return self.with_weight_decay(_SGD(self, like), like)


class _SGD:
    def __init__(self, config: SGD, like: Array) -> None:
        self.config = config
        self.xp = namespace(like)
        self.step = specialized(_step, self.xp)
        self.scratch = namespace(like).empty(min(like.size, BLOCK_ENTRIES), like.dtype)

    def apply(self, x: Array, direction: Array, t: int) -> None:
        rate = self.config.rate_at(t)
        if rate == 1:  # an outer SGD(1) applies the average unchanged
            x -= direction
            return
        if x.size == self.scratch.size:  # a single block
            self.step(self.xp, x, direction, self.scratch, rate)
            return
        for part in block_slices_of(x):
            scratch = self.scratch[: part.stop - part.start]
            self.step(self.xp, x[part], direction[part], scratch, rate)
