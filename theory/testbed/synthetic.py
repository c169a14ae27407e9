"""Smooth functions with exact constants, additive noise and linear heterogeneity.

Heterogeneity  f_i = f + <s_i, x>, s_i = sqrt(zeta2) c_i u, u = (1, .., 1) / sqrt(d), c_i = the
               slowest mode of the ring, cos(2 pi i / n), with mean square 1. The s_i add up to 0,
               so f and its minimum are unchanged, and zeta2 is exact at every x.
Noise          N(0, sigma2/d I), fresh per worker and step, so sigma2 is exact at every x.
Start          x0 = radius / sqrt(d) * (1, .., 1); the minimum is f* = 0 at x* = 0.
"""

from dataclasses import dataclass
from functools import cached_property

import numpy as np

from theory.common import choices
from theory.testbed.base import Floats, Problem


def linear_terms(n: int, d: int, zeta2: float) -> Floats:
    """Return the linear terms s_i (n, d) whose heterogeneity is exactly zeta2 (0 for n = 1)."""
    if n == 1:
        return np.zeros((1, d))
    c = np.cos(2 * np.pi * np.arange(n) / n)
    c *= np.sqrt(zeta2 / np.mean(c**2))
    return np.outer(c, np.full(d, 1 / np.sqrt(d)))


@dataclass(frozen=True)
class Synthetic(Problem):
    """An objective with additive noise and per-worker linear terms s (n, d)."""

    sigma2: float
    zeta2: float
    radius: float

    @property
    def x0(self) -> Floats:
        """The common initial point, (d,)."""
        return np.full(self.d, self.radius / np.sqrt(self.d))

    @cached_property
    def s(self) -> Floats:
        """The linear terms, (n, d)."""
        return linear_terms(self.n, self.d, self.zeta2)

    def gradients(self, y: Floats) -> Floats:
        """Return grad f_i(y_i): (..., n, d) -> (..., n, d)."""
        return self.gradient(y) + self.s

    def draws(self, rng: np.random.Generator, steps: int, workers: int) -> Floats:
        """Return the noise, (steps, workers, d)."""
        return rng.standard_normal((steps, workers, self.d)) * float(np.sqrt(self.sigma2 / self.d))

    def stochastic_grads(self, y: Floats, draws: Floats) -> Floats:
        """Return grad f_i(y_i) plus the noise in `draws`; all arrays are (..., n, d)."""
        return self.gradients(y) + draws

    @property
    def gradient_bound(self) -> float | None:
        """The supremum of |grad f|; None if it is unbounded."""
        return None

    @property
    def constants(self) -> dict[str, float]:
        """The constants by symbol name, including G2 if gradients are bounded."""
        zeta2 = self.zeta2 if self.n > 1 else 0.0
        found = super().constants | {"sigma2": self.sigma2, "zeta2": zeta2}
        found[choices.ZETA2_STAR] = zeta2
        found[choices.SIGMA_L1] = float(np.sqrt(self.d * self.sigma2))
        found["zmax2"] = found["zsmax2"] = float((self.s**2).sum(axis=1).max())
        if self.gradient_bound is not None:
            found["G2"] = (self.gradient_bound + np.sqrt(zeta2)) ** 2 + self.sigma2
            largest_term = np.linalg.norm(self.s, axis=1).max()
            found["Gmax2"] = (self.gradient_bound + largest_term) ** 2 + self.sigma2
        return found


@dataclass(frozen=True)
class Quadratic(Synthetic):
    """f = (1/2) sum a_j x_j^2 with curvatures a (d,)."""

    a: Floats

    def value(self, v: Floats) -> Floats:
        """Return f(v): (..., d) -> (...)."""
        value: Floats = 0.5 * (v**2 @ self.a)
        return value

    def gradient(self, v: Floats) -> Floats:
        """Return grad f(v): (..., d) -> (..., d)."""
        return self.a * v

    @property
    def constants(self) -> dict[str, float]:
        """The constants by symbol name, including mu."""
        return super().constants | {"mu": float(self.a.min())}


@dataclass(frozen=True)
class NonConvex(Synthetic):
    """f = (L/2) sum x_j^2 / (1 + x_j^2)."""

    @property
    def gradient_bound(self) -> float:
        """The largest |grad f|, at x_j = 1/sqrt(3)."""
        return float(self.L * np.sqrt(27 * self.d) / 16)

    def value(self, v: Floats) -> Floats:
        """Return f(v): (..., d) -> (...)."""
        square = v**2
        value: Floats = self.L / 2 * np.sum(square / (1 + square), axis=-1)
        return value

    def gradient(self, v: Floats) -> Floats:
        """Return grad f(v): (..., d) -> (..., d)."""
        return self.L * v / (1 + v**2) ** 2


@dataclass(frozen=True)
class Huber(Synthetic):
    """f = sum h(x_j), where h = L x^2 / 2 for |x| <= c and is linear beyond."""

    c: float

    @property
    def gradient_bound(self) -> float:
        """The largest |grad f|, attained when all |x_j| >= c."""
        return float(self.L * self.c * np.sqrt(self.d))

    def value(self, v: Floats) -> Floats:
        """Return f(v): (..., d) -> (...)."""
        size = np.abs(v)
        inside = np.minimum(size, self.c)
        value: Floats = self.L * np.einsum("...j,...j->...", inside, size - inside / 2)
        return value

    def gradient(self, v: Floats) -> Floats:
        """Return grad f(v): (..., d) -> (..., d)."""
        return self.L * np.clip(v, -self.c, self.c)


@dataclass(frozen=True)
class PseudoHuber(Synthetic):
    """f = sum a_j c^2 (sqrt(1 + (x_j / c)^2) - 1), with curvatures a (d,) at 0 and linear tails."""

    a: Floats
    c: float

    @property
    def gradient_bound(self) -> float:
        """The supremum of |grad f|, approached at infinity."""
        return float(self.c * np.linalg.norm(self.a))

    def value(self, v: Floats) -> Floats:
        """Return f(v): (..., d) -> (...)."""
        value: Floats = self.c**2 * ((np.sqrt(1 + (v / self.c) ** 2) - 1) @ self.a)
        return value

    def gradient(self, v: Floats) -> Floats:
        """Return grad f(v): (..., d) -> (..., d)."""
        return self.a * v / np.sqrt(1 + (v / self.c) ** 2)
