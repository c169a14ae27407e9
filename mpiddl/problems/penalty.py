"""Regularizers added to the mean loss."""

from dataclasses import dataclass

from mpiddl.arrays import Array, namespace
from mpiddl.errors import ConfigurationError
from mpiddl.problems.nonconvex import nonconvex_gradient, nonconvex_value
from mpiddl.registry import unknown_message

PENALTIES = ("ridge", "nonconvex", "none")


@dataclass(frozen=True)
class Ridge:
    """(lam/2) |x|^2 with weight `lam`, at least 0."""

    lam: float

    @property
    def L(self) -> float:
        """Smoothness."""
        return self.lam

    def value(self, x: Array) -> float:
        """Return the penalty at `x`, float64 (d,)."""
        return 0.5 * self.lam * float(x @ x)

    def gradient(self, x: Array) -> Array:
        """Return its gradient at some entries `x` (b,), a new array."""
        return self.lam * x


@dataclass(frozen=True)
class NonconvexPenalty:
    """alpha sum_j x_j^2/(1 + x_j^2) with `alpha` >= 0; curvature in [-alpha/2, 2 alpha]."""

    alpha: float

    @property
    def L(self) -> float:
        """Smoothness."""
        return 2.0 * self.alpha

    def value(self, x: Array) -> float:
        """Return the penalty at `x`, float64 (d,)."""
        return nonconvex_value(self.L, x)

    def gradient(self, x: Array) -> Array:
        """Return its gradient at some entries `x` (b,), a new array."""
        return nonconvex_gradient(self.L, x, namespace(x).empty_like(x))


Penalty = Ridge | NonconvexPenalty


def named_penalty(name: str, weight: float) -> Penalty:
    """Return one of `PENALTIES` with this weight; ConfigurationError for another name."""
    if name not in PENALTIES:
        raise ConfigurationError(unknown_message("penalty", str(name), PENALTIES))
    if name == "nonconvex":
        return NonconvexPenalty(weight)
    return Ridge(weight if name == "ridge" else 0.0)


def strong_convexity(penalty: Penalty) -> float | None:
    """Return the penalty's mu; None if it is not convex."""
    return penalty.lam if isinstance(penalty, Ridge) else None
