"""The problems of the search: a family of functions and noise with exact constants.

    f_i(x) = sum_j a_ij phi(x_j) + <b_i, x>,  where the b_i sum to 0

phi is piecewise quadratic, with its only minimum at 0. Its curvature may differ on the two sides
of 0, so that models which drift apart bias the mean gradient. Beyond a width it may change again,
which gives Huber's function or, with a concave piece, a plateau.
"""

from dataclasses import dataclass
from functools import cached_property
from math import inf, sqrt

import numpy as np

from theory import symbols
from theory.common import choices
from theory.testbed import Floats, Problem
from theory.testbed.weights import WeightedProblem

NORMAL = "normal"
CONSTANT = "constant"  # all bias, and no variance
# Distributions on two points with mean 0, by the probability of the positive one.
TWO_POINTS = {"two-point": 0.5, "skewed": 0.3, "rare": 0.05}


def _huber(size: Floats, width: float) -> Floats:
    inside = np.minimum(size, width)
    return inside * (size - inside / 2)


@dataclass(frozen=True)
class Profile:
    """The function phi, with the curvatures `left` and `right` of 0, of which the larger is 1.

    Beyond `width` they are multiplied by `tail`. A negative tail ends where the slope reaches 0.
    """

    left: float
    right: float
    width: float
    tail: float

    @cached_property
    def end(self) -> float:
        """The distance from 0 at which the plateau begins."""
        return self.width * (1 - 1 / self.tail) if self.tail < 0 else inf

    def value(self, x: Floats) -> Floats:
        """Return phi of every entry."""
        size = np.minimum(np.abs(x), self.end)
        even = (1 - self.tail) * _huber(size, self.width) + self.tail * size**2 / 2
        return np.asarray(even * np.where(x < 0, self.left, self.right))

    def slope(self, x: Floats) -> Floats:
        """Return phi' of every entry."""
        if self.tail <= 0:
            return np.asarray(np.interp(x, *self._corners))
        if self.tail < 1:
            x = self.tail * x + (1 - self.tail) * np.minimum(np.maximum(x, -self.width), self.width)
        if self.left == self.right:
            return x
        return np.maximum(self.left * x, x) if self.left < 1 else np.minimum(x, self.right * x)

    @cached_property
    def _corners(self) -> tuple[Floats, Floats]:
        """The points between which a bounded phi' is linear, and its values there."""
        points = np.array([-self.end, -self.width, 0, self.width, self.end])
        slopes = self.width * np.array([0, -self.left, 0, self.right, 0])
        return (points, slopes) if self.tail < 0 else (points[1:-1], slopes[1:-1])


@dataclass(frozen=True)
class PiecewiseQuadratic(Problem):
    """The f_i with curvatures `a` and linear terms `b`, both (n, d), and additive noise.

    L and `mu` are those of f or of every f_i, as the theorem reads them; mu <= 0 stands for none.
    """

    mu: float
    profile: Profile
    a: Floats
    b: Floats
    start: Floats
    sigma2: float
    distribution: str

    @property
    def x0(self) -> Floats:
        """The common initial point, (d,)."""
        return self.start

    @cached_property
    def _mean_a(self) -> Floats:
        return np.asarray(self.a.sum(axis=0) / self.n)

    def value(self, v: Floats) -> Floats:
        """Return f(v): (..., d) -> (...)."""
        value: Floats = self.profile.value(v) @ self._mean_a
        return value

    def gradient(self, v: Floats) -> Floats:
        """Return grad f(v): (..., d) -> (..., d)."""
        return self._mean_a * self.profile.slope(v)

    def gradients(self, y: Floats) -> Floats:
        """Return grad f_i(y_i): (..., n, d) -> (..., n, d)."""
        return self.a * self.profile.slope(y) + self.b

    def draws(self, rng: np.random.Generator, steps: int, workers: int) -> Floats:
        """Return noise with the second moment sigma2, (steps, workers, d)."""
        shape = (steps, workers, self.d)
        size = sqrt(self.sigma2 / self.d)
        if self.distribution == CONSTANT or not size:
            return np.full(shape, -size)
        if self.distribution == NORMAL:
            return rng.normal(scale=size, size=shape)
        p = TWO_POINTS[self.distribution]
        noise: Floats = ((rng.random(shape) < p) - p) * (size / sqrt(p * (1 - p)))
        return noise

    def stochastic_grads(self, y: Floats, draws: Floats) -> Floats:
        """Return grad f_i(y_i) plus the noise in `draws`; all arrays are (..., n, d)."""
        return self.gradients(y) + draws

    @property
    def constants(self) -> dict[str, float]:
        """The constants by symbol name. One that has no finite value is left out."""
        at_minimum = float(np.vdot(self.b, self.b)) / self.n
        found = super().constants | {
            "sigma2": self.sigma2,
            choices.SIGMA_L1: sqrt(self.d * self.sigma2),
            choices.L_SUM: float(self._mean_a.sum()),
            choices.ZETA2_STAR: at_minimum,
            "zsmax2": float((self.b**2).sum(axis=1).max()),
            symbols.L_rms.name: sqrt((self.a**2).max(axis=1).sum() / self.n),
        }
        if self.mu > 0:
            found |= {"mu": self.mu, "kappa": self.L / self.mu}
        if self.profile.tail <= 0:
            found |= self._suprema()
        elif (self.a == self.a[0]).all():
            found |= {"zeta2": at_minimum, "zmax2": found["zsmax2"]}
        return found

    def _suprema(self) -> dict[str, float]:
        """Return the bounds for every x. They are convex in phi', so its extremes attain them."""
        profile = self.profile
        extremes = profile.width * np.array([-profile.left, profile.right])[:, None, None]
        gradients = self.a * extremes + self.b
        deviations = gradients - self._mean_a * extremes

        if self.distribution == CONSTANT:
            squares = (gradients - sqrt(self.sigma2 / self.d)) ** 2
        else:
            squares = gradients**2 + self.sigma2 / self.d
        by_worker = squares.max(axis=0).sum(axis=1)
        return {
            "zeta2": float((deviations**2).sum(axis=1).max(axis=0).sum()) / self.n,
            "zmax2": float((deviations**2).max(axis=0).sum(axis=1).max()),
            "G2": float(by_worker.sum()) / self.n,
            "Gmax2": float(by_worker.max()),
        }


class WeightedPiecewiseQuadratic(WeightedProblem):
    """One gradient of a `PiecewiseQuadratic` per step, with equal shares."""

    problem: PiecewiseQuadratic

    def above_tangents(self, y: Floats) -> Floats:
        """Return each f_i(y) less its tangent at x*. A quadrature would err at phi's kinks."""
        return np.asarray(self.problem.a @ self.problem.profile.value(y).swapaxes(-1, -2))
