"""The base class of the test problems."""

from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

from theory.common import choices

type Floats = NDArray[np.float64]


@dataclass(frozen=True)
class Problem:
    """A problem with n workers, dimension d and smoothness L. Subclasses define f and the noise."""

    n: int
    d: int
    L: float

    @property
    def optimum(self) -> Floats | None:
        """The minimiser x* = 0, (d,)."""
        return np.zeros(self.d)

    @property
    def f_star(self) -> float:
        """The infimum of f."""
        return 0.0

    @property
    def x0(self) -> Floats:
        """The common initial point, (d,)."""
        raise NotImplementedError

    def value(self, v: Floats) -> Floats:
        """Return f(v): (..., d) -> (...)."""
        raise NotImplementedError

    def gradient(self, v: Floats) -> Floats:
        """Return grad f(v): (..., d) -> (..., d)."""
        raise NotImplementedError

    def gradients(self, y: Floats) -> Floats:
        """Return grad f_i(y_i): (..., n, d) -> (..., n, d)."""
        raise NotImplementedError

    def draws(self, rng: np.random.Generator, steps: int, workers: int) -> NDArray[Any]:
        """Return the random draws for all gradients of a run, (steps, workers, ...)."""
        raise NotImplementedError

    def stochastic_grads(self, y: Floats, draws: NDArray[Any]) -> Floats:
        """Return the stochastic gradients at y_i, (..., n, d), given the draws of a step."""
        raise NotImplementedError

    @property
    def constants(self) -> dict[str, float]:
        """The constants by symbol name."""
        offset = self.x0 if self.optimum is None else self.x0 - self.optimum
        return {
            "n": self.n,
            "L": self.L,
            choices.L_SUM: self.d * self.L,
            "Delta": float(self.value(self.x0)) - self.f_star,
            "R2": float(np.sum(offset**2)),
        }
