"""Least squares on synthetic data, whose sampling noise grows with the distance from x*.

f = (1/m) sum_k (a_k.x - y_k)^2 / 2, a_kj = sqrt(spectrum_j) z_kj, y_k = a_k.1 + z_k, where z is
standard normal with a fixed seed. Every worker samples one of the m rows with replacement.
"""

from dataclasses import dataclass
from functools import cached_property

import numpy as np
from numpy.typing import NDArray

from theory.common import choices
from theory.testbed.base import Floats, Problem


def synthetic_rows(samples: int, spectrum: Floats) -> tuple[Floats, Floats]:
    """Return synthetic rows a (m, d) and targets y (m,)."""
    rng = np.random.Generator(np.random.SFC64(np.random.SeedSequence(0, spawn_key=(5,))))
    z = rng.standard_normal((samples, spectrum.size + 1))
    rows = z[:, :-1] * np.sqrt(spectrum)
    return rows, rows.sum(axis=1) + z[:, -1]


@dataclass(frozen=True)
class LeastSquares(Problem):
    """Half the mean squared error of a x - y, for a (m, d) and y (m,), starting at 0."""

    a: Floats
    y: Floats

    @cached_property
    def hessian(self) -> Floats:
        """The Hessian a'a / m, (d, d)."""
        hessian: Floats = self.a.T @ self.a / len(self.a)
        return hessian

    @cached_property
    def optimum(self) -> Floats:
        """The minimiser x*, (d,)."""
        return np.asarray(np.linalg.lstsq(self.a, self.y, rcond=None)[0], dtype=np.float64)

    @cached_property
    def residuals(self) -> Floats:
        """The residuals y - a x* at the minimum, (m,)."""
        residuals: Floats = self.y - self.a @ self.optimum
        return residuals

    @property
    def f_star(self) -> float:
        """The infimum of f."""
        return float(self.value(self.optimum))

    @property
    def x0(self) -> Floats:
        """The common initial point 0, (d,)."""
        return np.zeros(self.d)

    def value(self, v: Floats) -> Floats:
        """Return f(v): (..., d) -> (...)."""
        value: Floats = ((v @ self.a.T - self.y) ** 2).mean(axis=-1) / 2
        return value

    def gradient(self, v: Floats) -> Floats:
        """Return grad f(v): (..., d) -> (..., d)."""
        gradient: Floats = (v - self.optimum) @ self.hessian
        return gradient

    def gradients(self, y: Floats) -> Floats:
        """Return grad f(y_i), since all workers share the data: (..., n, d) -> (..., n, d)."""
        return self.gradient(y)

    def draws(self, rng: np.random.Generator, steps: int, workers: int) -> NDArray[np.int64]:
        """Return the indices of the sampled rows, (steps, workers)."""
        return rng.integers(len(self.a), size=(steps, workers))

    def stochastic_grads(self, y: Floats, draws: NDArray[np.int64]) -> Floats:
        """Return the gradients of single rows: (..., n, d), (..., n) -> (..., n, d)."""
        rows = self.a[draws]
        error = (rows * y).sum(axis=-1) - self.y[draws]
        gradients: Floats = rows * error[..., None]
        return gradients

    @property
    def constants(self) -> dict[str, float]:
        """The constants by symbol name; no sigma2 bounds the noise."""
        squares = (self.a**2).sum(axis=1)
        return super().constants | {
            "zeta2": 0.0,
            "mu": float(np.linalg.eigvalsh(self.hessian)[0]),
            "Lmax": float(squares.max()),
            choices.SIGMA2_STAR: float((squares * self.residuals**2).mean()),
        }
