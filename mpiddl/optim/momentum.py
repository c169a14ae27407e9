"""SGD with heavy-ball or Nesterov momentum.

Source  Polyak, "Some methods of speeding up the convergence of iteration methods", USSR Comput.
        Math. Math. Phys., 1964;  nesterov=yes: Sutskever et al., "On the importance of
        initialization and momentum in deep learning", ICML 2013
Paper   m <- beta m + g;   x <- x - lr_t m        nesterov:  x <- x - lr_t (g + beta m)
Cost    m (b,) and one scratch block
Quality the effective step size is lr / (1 - beta)
Differs from the paper: Polyak's momentum x_t - x_{t-1} includes lr; the two forms agree for a
constant step size. As the inner optimizer, each worker keeps its own m, which is not synchronized.
Momentum is applied twice only if both optimizers specify it, as in momentum:0.1>momentum:1, which
is SlowMo (Wang et al. 2020, arXiv:1910.00643).
"""

from dataclasses import dataclass
from typing import Any

from mpiddl.arrays import Array, blockwise, multiply_add, namespace, scratch_block
from mpiddl.arrays.kernels import fused
from mpiddl.errors import ConfigurationError
from mpiddl.optim import Optimizer, optimizers
from mpiddl.optim.weight_decay import WeightDecayConfig


@fused  # one kernel on a GPU
def _step(
    xp: Any, x: Array, m: Array, g: Array, scratch: Array, lr: float, beta: float, *, nesterov: bool
) -> None:
    m *= beta
    m += g
    direction = multiply_add(xp, m, beta, g, out=scratch) if nesterov else m
    x -= xp.multiply(direction, lr, out=scratch)


@optimizers.register("momentum")
@dataclass(frozen=True)
class Momentum(WeightDecayConfig):
    """SGD with the momentum factor `beta`; with `nesterov`, it steps along g + beta m."""

    beta: float = 0.9
    nesterov: bool = False

    def __post_init__(self) -> None:
        super().__post_init__()
        self.require_in_range("beta", 0, 1)
        if not isinstance(self.nesterov, bool):
            raise ConfigurationError(
                f"momentum requires nesterov=yes or nesterov=no, got {self.nesterov!r}"
            )

    def open(self, like: Array, layers: tuple[slice, ...]) -> Optimizer:
        """Return an optimizer for vectors like `like` (b,), with m = 0."""
        return self.with_weight_decay(_Momentum(self, like), like)


class _Momentum:
    def __init__(self, config: Momentum, like: Array) -> None:
        xp = namespace(like)
        self.config = config
        self.xp = xp
        self.step = blockwise(_step, like)
        self.m = xp.zeros_like(like)
        self.scratch = scratch_block(like)

    def apply(self, x: Array, direction: Array, t: int) -> None:
        rate = self.config.rate_at(t)
        beta = self.config.beta
        nesterov = self.config.nesterov
        self.step(self.xp, x, self.m, direction, self.scratch, rate, beta, nesterov=nesterov)
