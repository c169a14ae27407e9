"""Adam: per-coordinate step sizes from moving averages of the gradient and its square.

Source  Kingma & Ba, "Adam: a method for stochastic optimization", ICLR 2015, Algorithm 1.
        arXiv:1412.6980;  adamw: Loshchilov & Hutter, "Decoupled weight decay regularization",
        ICLR 2019.  arXiv:1711.05101
Paper   m <- beta1 m + (1 - beta1) g;   v <- beta2 v + (1 - beta2) g^2
        x <- x - lr_k (m / (1 - beta1^k)) / (sqrt(v / (1 - beta2^k)) + eps)      k = 1, 2, ..
Cost    m and v (b,), and one scratch block
Quality invariant to the scale of the gradients, apart from eps
Differs from the paper: the bias correction uses k, the number of updates by this optimizer; the
step or round t only selects the step size. Since eps > 0, entries whose gradients were always zero
do not change. As in PyTorch, `adam` adds weight_decay x to g, and `adamw` multiplies x by
1 - lr_k weight_decay before the step.
"""

from dataclasses import dataclass, field
from math import sqrt
from typing import Any

from mpiddl.arrays import Array, blockwise, namespace, scratch_block
from mpiddl.arrays.kernels import fused, specialized
from mpiddl.optim import Optimizer, optimizers
from mpiddl.optim.options import MIN_POSITIVE, BaseOptimizerConfig
from mpiddl.optim.weight_decay import WeightDecayConfig


@fused  # one kernel on a GPU
def _step(
    xp: Any, x: Array, m: Array, v: Array, g: Array, scratch: Array, *scalars: float, decays: bool
) -> None:
    rate, shrinkage, *coefficients = scalars
    specialized(_direction, xp)(xp, scratch, m, v, g, *coefficients)
    if decays:
        x *= shrinkage
    x -= xp.multiply(scratch, rate, out=scratch)


@fused
def _direction(xp: Any, out: Array, m: Array, v: Array, g: Array, *coefficients: float) -> None:
    beta1, weight1, beta2, weight2, correction1, correction2, eps = coefficients
    moving_average = specialized(_average, xp)
    moving_average(xp, m, g, out, beta1, weight1)
    moving_average(xp, v, xp.multiply(g, g, out=out), out, beta2, weight2)

    denominator = xp.sqrt(v, out=out)
    denominator /= correction2
    denominator += eps
    xp.divide(m, denominator, out=out)
    out /= correction1


@fused
def _average(xp: Any, m: Array, g: Array, scratch: Array, beta: float, weight: float) -> None:
    m *= beta
    m += xp.multiply(g, weight, out=scratch)


@dataclass(frozen=True)
class AdamConfig(BaseOptimizerConfig):
    """Base class with the options of Adam and its variants.

    `beta1` and `beta2` are the decay rates of the moving averages of g and g^2, in [0, 1). `eps` is
    added to the denominator; at least 1e-30, so that float32 can represent it.
    """

    beta1: float = 0.9
    beta2: float = 0.999
    eps: float = 1e-8

    def __post_init__(self) -> None:
        super().__post_init__()
        self.require_in_range("beta1", 0, 1)
        self.require_in_range("beta2", 0, 1)
        self.require_in_range("eps", MIN_POSITIVE)


@optimizers.register("adam")
@dataclass(frozen=True)
class Adam(AdamConfig, WeightDecayConfig):
    """Adam with bias correction."""

    def open(self, like: Array, layers: tuple[slice, ...]) -> Optimizer:
        """Return an optimizer for vectors like `like` (b,), with m = v = 0."""
        return self.with_weight_decay(_Adam(self, like), like)


@optimizers.register("adamw")
@dataclass(frozen=True)
class AdamW(AdamConfig, WeightDecayConfig):
    """Adam with decoupled weight decay, 0.01 by default as in ``torch.optim.AdamW``."""

    weight_decay: float = field(default=0.01, kw_only=True)

    def open(self, like: Array, layers: tuple[slice, ...]) -> Optimizer:
        """Return an optimizer for vectors like `like` (b,), with m = v = 0."""
        return _Adam(self, like, self.weight_decay)


class Moments:
    """The first and second moment estimates for one vector (b,), after k = `count` updates."""

    def __init__(self, config: AdamConfig, like: Array) -> None:
        self.config = config
        self.xp = namespace(like)
        self.count = 0
        self.m = self.xp.zeros_like(like)
        self.v = self.xp.zeros_like(like)

    def update_first(self, g: Array, out: Array) -> None:
        """Update only the first moment with `g` (b,); `out` (b,) is used as scratch space."""
        self.count += 1
        _average(self.xp, self.m, g, out, self.config.beta1, 1 - self.config.beta1)

    def direction(self, g: Array, out: Array) -> None:
        """Update the moments with `g` (b,); write the corrected m / (sqrt(v) + eps) to `out`."""
        _direction(self.xp, out, self.m, self.v, g, *self.advance())

    def advance(self) -> tuple[float, ...]:
        """Count an update and return its coefficients, computed in double precision."""
        self.count += 1
        beta1 = self.config.beta1
        beta2 = self.config.beta2
        k = self.count
        return beta1, 1 - beta1, beta2, 1 - beta2, 1 - beta1**k, sqrt(1 - beta2**k), self.config.eps


class _Adam:
    def __init__(self, config: AdamConfig, like: Array, decay: float = 0.0) -> None:
        self.config = config
        self.moments = Moments(config, like)
        self.decay = decay
        self.step = blockwise(_step, like)
        self.scratch = scratch_block(like)

    def apply(self, x: Array, direction: Array, t: int) -> None:
        moments = self.moments
        rate = self.config.rate_at(t)
        scalars = rate, 1 - rate * self.decay, *moments.advance()
        arrays = x, moments.m, moments.v, direction, self.scratch
        self.step(moments.xp, *arrays, *scalars, decays=self.decay > 0)
