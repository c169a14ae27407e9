"""Quadratics with a different Hessian per worker, on which local steps and gossip are biased.

f_i(x) = (x - b_i)'A_i(x - b_i)/2 + <s_i, x>, A_i = Q_i diag(a) Q_i'. Rotations Q_i and centres b_i
are generated from a fixed seed per worker; the s_i sum to 0, as in `synthetic`.
"""

from dataclasses import dataclass
from functools import cached_property

import numpy as np

from theory.common import choices
from theory.testbed.base import Floats
from theory.testbed.synthetic import Synthetic


def hessians_and_centres(n: int, spectrum: Floats, spread: float) -> tuple[Floats, Floats]:
    """Return Hessians A (n, d, d) and centres b (n, d) with |b_i| about `spread`."""
    d = spectrum.size
    matrices = np.empty((n, d, d))
    centres = np.empty((n, d))
    for i in range(n):
        seed = np.random.SeedSequence(0, spawn_key=(5, i))
        rng = np.random.Generator(np.random.SFC64(seed))
        q = np.linalg.qr(rng.standard_normal((d, d)))[0]
        matrices[i] = (q * spectrum) @ q.T
        centres[i] = spread / np.sqrt(d) * rng.standard_normal(d)
    return (matrices + matrices.transpose(0, 2, 1)) / 2, centres


@dataclass(frozen=True)
class HeterogeneousQuadratic(Synthetic):
    """Heterogeneous quadratics with Hessians A (n, d, d) and centres b (n, d)."""

    A: Floats
    b: Floats

    @cached_property
    def optimum(self) -> Floats:
        """The minimiser x* of f, (d,): (sum A_i) x* = sum A_i b_i."""
        right_side = np.einsum("ijk,ik->j", self.A, self.b)
        return np.linalg.solve(self.A.sum(axis=0), right_side)

    @cached_property
    def f_star(self) -> float:
        """The infimum of f."""
        return float(self.value(self.optimum))

    def value(self, v: Floats) -> Floats:
        """Return f(v): (..., d) -> (...)."""
        offset = v[..., None, :] - self.b
        value: Floats = np.einsum("...ij,ijk,...ik->...", offset, self.A, offset) / (2 * self.n)
        return value

    def gradient(self, v: Floats) -> Floats:
        """Return grad f(v): (..., d) -> (..., d)."""
        offset = v[..., None, :] - self.b
        gradient: Floats = np.einsum("ijk,...ik->...j", self.A, offset) / self.n
        return gradient

    def gradients(self, y: Floats) -> Floats:
        """Return grad f_i(y_i): (..., n, d) -> (..., n, d)."""
        gradients: Floats = np.einsum("ijk,...ik->...ij", self.A, y - self.b) + self.s
        return gradients

    @property
    def constants(self) -> dict[str, float]:
        """The constants by symbol name; no zeta2 bounds the heterogeneity for n > 1."""
        at_optimum = self.gradients(np.broadcast_to(self.optimum, (self.n, self.d)))
        found = super().constants | {
            "mu": float(np.linalg.eigvalsh(self.A).min()),
            choices.ZETA2_STAR: float((at_optimum**2).sum(axis=1).mean()),
            "zsmax2": float((at_optimum**2).sum(axis=1).max()),
        }
        unbounded = ("zeta2", "zmax2") if self.n > 1 else ()
        return {name: value for name, value in found.items() if name not in unbounded}
