"""LAMB: Adam with each layer's step scaled to the norm of its weights.

Source  You et al., "Large batch optimization for deep learning: training BERT in 76 minutes", ICLR
        2020, Algorithm 2.  arXiv:1904.00962
Paper   r = (m / (1 - beta1^k)) / (sqrt(v / (1 - beta2^k)) + eps)      m, v, k as in adam.py
        for each layer w of x:   trust = |w| / |r + decay w|;   w <- w - lr_t trust (r + decay w)
Cost    m, v and two scratch vectors (b,); two numbers a layer
Quality the step of a layer is proportional to its norm (apart from eps, with decay 0)
Differs from the paper: phi, which may bound |w|, is the identity, as in its experiments. The ratio
is 1 where w or r + decay w is zero. All layers are treated alike, biases too.
"""

from dataclasses import dataclass
from typing import ClassVar

from mpiddl.arrays import Array, namespace
from mpiddl.optim import optimizers
from mpiddl.optim.adam import AdamConfig, Moments
from mpiddl.optim.lars import TrustRatios
from mpiddl.optim.weight_decay import WeightDecayConfig


@optimizers.register("lamb")
@dataclass(frozen=True)
class LAMB(AdamConfig, WeightDecayConfig):
    """Adam with a step size for each layer; the weight `decay` precedes the trust ratio."""

    eps: float = 1e-6
    decay: float = 0.0

    whole_layers: ClassVar[bool] = True

    def __post_init__(self) -> None:
        super().__post_init__()
        self.require_in_range("decay", 0)
        self.store_weight_decay_as("decay")

    def open(self, like: Array, layers: tuple[slice, ...]) -> _LAMB:
        """Return an optimizer for vectors like `like` (b,) that hold whole `layers`."""
        return _LAMB(self, like, layers)


class _LAMB:
    def __init__(self, config: LAMB, like: Array, layers: tuple[slice, ...]) -> None:
        xp = namespace(like)
        self.config = config
        self.moments = Moments(config, like)
        self.trust = TrustRatios(like, layers)
        self.multiply = xp.multiply
        self.step = xp.empty_like(like)

    def apply(self, x: Array, direction: Array, t: int) -> None:
        config = self.config
        trust = self.trust
        self.moments.direction(direction, out=self.step)
        self.step += self.multiply(x, config.decay, out=trust.scratch)  # r + decay w

        trust.norms(x, out=trust.weight_norms)
        trust.norms(self.step, out=trust.update_norms)
        trust.scale(self.step, config.rate_at(t))  # by lr |w| / |r + decay w|
        x -= self.step
