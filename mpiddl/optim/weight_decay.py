"""Weight decay as an L2 penalty, as in ``torch.optim.SGD`` and ``torch.optim.Adam``.

The optimizer receives g + weight_decay x in place of the gradient g. `adamw` (adam.py) decays the
weights directly instead.
"""

from dataclasses import dataclass, field

from mpiddl.arrays import Array, multiply_add, namespace
from mpiddl.errors import ConfigurationError
from mpiddl.optim import Optimizer, apply_optimizer
from mpiddl.optim.options import BaseOptimizerConfig


@dataclass(frozen=True)
class WeightDecayConfig(BaseOptimizerConfig):
    """Base class for optimizer configurations with the keyword option `weight_decay` >= 0."""

    weight_decay: float = field(default=0.0, kw_only=True)

    def __post_init__(self) -> None:
        super().__post_init__()
        self.require_in_range("weight_decay", 0)

    def with_weight_decay(self, optimizer: Optimizer, like: Array) -> Optimizer:
        """Return `optimizer` with the penalty added to its gradients, like `like` (b,)."""
        return _Penalized(optimizer, self.weight_decay, like) if self.weight_decay else optimizer

    def store_weight_decay_as(self, name: str) -> None:
        """Treat `weight_decay` as a synonym of the option `name`."""
        if self.weight_decay:
            if getattr(self, name):
                raise ConfigurationError(
                    f"{name} and weight_decay are the same option of {self.name}: remove one"
                )
            object.__setattr__(self, name, self.weight_decay)
            object.__setattr__(self, "weight_decay", 0.0)


class _Penalized:
    def __init__(self, inner: Optimizer, weight_decay: float, like: Array) -> None:
        self.inner = inner
        self.weight_decay = weight_decay
        self.scratch = namespace(like).empty_like(like)

    def apply(self, x: Array, direction: Array, t: int, fraction: float = 1.0) -> None:
        g = multiply_add(namespace(x), x, self.weight_decay * fraction, direction, out=self.scratch)
        apply_optimizer(self.inner, x, g, t)


def apply_fraction(
    optimizer: Optimizer, x: Array, direction: Array, t: int, fraction: float
) -> None:
    """Apply a `direction` (b,) that is only a `fraction` of a mean gradient, such as g / n.

    The penalty is scaled by the same fraction, so an asynchronous run minimizes the same objective
    as a synchronous one.
    """
    if isinstance(optimizer, _Penalized):
        optimizer.apply(x, direction, t, fraction)
    else:
        apply_optimizer(optimizer, x, direction, t)
