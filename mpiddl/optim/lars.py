"""LARS: momentum SGD with each layer's step scaled to the norm of its weights.

Source  You, Gitman & Ginsburg, "Large batch training of convolutional networks", 2017,
        Algorithm 1.  arXiv:1708.03888
Paper   for each layer w of x:   trust = |w| / (|g| + decay |w|)
        momentum v <- beta v + lr_t trust (g + decay w);   w <- w - v
Cost    v and two scratch vectors (b,); two numbers a layer
Quality invariant to the scale of g (with decay 0)
Differs from the paper: the trust coefficient eta (0.001 in the paper) is folded into the step size,
which may follow any schedule. The trust ratio is 1 if its numerator or denominator is zero, so
zero-initialized layers can train and no NaN arises. Biases are treated like all other layers.
"""

from dataclasses import dataclass
from typing import ClassVar

from mpiddl.arrays import Array, multiply_add, namespace
from mpiddl.optim import optimizers
from mpiddl.optim.weight_decay import WeightDecayConfig


@optimizers.register("lars")
@dataclass(frozen=True)
class LARS(WeightDecayConfig):
    """Momentum with a step size for each layer; the weight `decay` precedes the trust ratio."""

    beta: float = 0.9
    decay: float = 0.0

    whole_layers: ClassVar[bool] = True

    def __post_init__(self) -> None:
        super().__post_init__()
        self.require_in_range("beta", 0, 1)
        self.require_in_range("decay", 0)
        self.store_weight_decay_as("decay")

    def open(self, like: Array, layers: tuple[slice, ...]) -> _LARS:
        """Return an optimizer for vectors like `like` (b,) that hold whole `layers`."""
        return _LARS(self, like, layers)


class _LARS:
    def __init__(self, config: LARS, like: Array, layers: tuple[slice, ...]) -> None:
        xp = namespace(like)
        self.config = config
        self.multiply = xp.multiply
        self.trust = TrustRatios(like, layers)
        self.v = xp.zeros_like(like)
        self.step = xp.empty_like(like)
        self.decay_term = xp.zeros(len(layers), like.dtype)

    def apply(self, x: Array, direction: Array, t: int) -> None:
        config = self.config
        trust = self.trust
        trust.norms(x, out=trust.weight_norms)
        trust.norms(direction, out=trust.update_norms)
        trust.update_norms += self.multiply(trust.weight_norms, config.decay, out=self.decay_term)

        step = multiply_add(trust.xp, x, config.decay, direction, out=self.step)
        trust.scale(step, config.rate_at(t))  # by lr |w| / (|g| + decay |w|)
        self.v *= config.beta
        self.v += step
        x -= self.v


class TrustRatios:
    """Layer-wise norms and trust ratios of LARS and LAMB, for vectors like `like` (b,)."""

    def __init__(self, like: Array, layers: tuple[slice, ...]) -> None:
        if sum(layer.stop - layer.start for layer in layers) != like.size:
            raise ValueError(f"layers {layers} do not cover a vector of {like.size} entries")
        xp = namespace(like)
        self.xp = xp
        self.layers = layers
        self.scratch = xp.empty_like(like)
        self.weight_norms, self.update_norms = (xp.zeros(len(layers), like.dtype) for _ in range(2))

    def norms(self, v: Array, out: Array) -> None:
        """Write the 2-norm of each layer of `v` (b,) into `out` (layers,)."""
        self.xp.multiply(v, v, out=self.scratch)
        for index, layer in enumerate(self.layers):
            cell = out[index : index + 1]
            self.xp.sum(self.scratch[layer], axis=0, keepdims=True, out=cell)
        self.xp.sqrt(out, out=out)

    def scale(self, u: Array, factor: float) -> None:
        """Multiply each layer of `u` (b,) by `factor` times weight norm / update norm."""
        zero = (self.weight_norms == 0) | (self.update_norms == 0)
        self.xp.copyto(self.weight_norms, 1, where=zero)
        self.xp.copyto(self.update_norms, 1, where=zero)
        self.weight_norms /= self.update_norms
        self.weight_norms *= factor
        for index, layer in enumerate(self.layers):
            part = u[layer]
            part *= self.weight_norms[index : index + 1]
