"""SGD with gradient norm clipping.

Source  Pascanu, Mikolov & Bengio, "On the difficulty of training recurrent neural networks", ICML
        2013, Algorithm 1.  arXiv:1211.5063
Paper   if |g| > c:  g <- c g / |g|;         x <- x - lr_t g
Notation |g|: over all entries of the model
Cost    one scratch vector (b,)
Quality the step norm is at most lr_t c; for |g| <= c the step is bitwise identical to SGD
Differs from the paper: as the outer optimizer it clips the aggregated gradient, so n workers match
one worker with the combined batch. ``clipped:RATE>sgd:1`` clips each worker's gradient instead,
which is biased under skewed noise. The model must be in one bucket: use `whole` and servers=1.
"""

from dataclasses import dataclass
from typing import ClassVar

from mpiddl.arrays import Array, namespace
from mpiddl.optim import optimizers
from mpiddl.optim.options import MIN_POSITIVE
from mpiddl.optim.weight_decay import WeightDecayConfig


@optimizers.register("clipped")
@dataclass(frozen=True)
class Clipped(WeightDecayConfig):
    """SGD with the gradient's norm clipped to c = `norm`."""

    norm: float = 1.0

    whole_layers: ClassVar[bool] = True
    whole_model: ClassVar[bool] = True  # the norm needs all entries in one bucket

    def __post_init__(self) -> None:
        super().__post_init__()
        self.require_in_range("norm", MIN_POSITIVE)

    def open(self, like: Array, layers: tuple[slice, ...]) -> _Clipped:
        """Return an optimizer for vectors like `like` (b,) that hold the whole model."""
        return _Clipped(self, like)


class _Clipped:
    def __init__(self, config: Clipped, like: Array) -> None:
        self.config = config
        self.xp = namespace(like)
        self.step = namespace(like).empty_like(like)

    def apply(self, x: Array, direction: Array, t: int) -> None:
        rate = self.config.rate_at(t)
        scale = self._clipping_factor(direction)
        scale *= rate
        step = self.xp.multiply(direction, scale, out=self.step)
        if self.config.weight_decay:  # not clipped, as with clip_grad_norm_ before torch.optim.SGD
            x *= 1 - rate * self.config.weight_decay
        x -= step

    def _clipping_factor(self, g: Array) -> Array:
        """Return min(1, c / |g|), (1,). Both are divided by a peak, so that squares stay finite."""
        xp = self.xp
        peak = xp.maximum(xp.abs(g, out=self.step).max(keepdims=True), self.config.norm)
        scaled = xp.divide(g, peak, out=self.step)
        norm = xp.sqrt(xp.multiply(scaled, scaled, out=self.step).sum(keepdims=True))
        limit = self.config.norm / peak
        return limit / xp.maximum(norm, limit)
