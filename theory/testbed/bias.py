"""Exact bias of local SGD and decentralized GD on quadratics with heterogeneous curvature.

n workers take H local steps of size gam between exchanges, with gradient noise of variance sigma2.

`HeterogeneousCurvature` gives the moments of local SGD. With u the unit vector along (1, .., 1),
and one number c_i for each worker,

    f_i(x) = (1 + spread c_i)/2 |x|^2 + sqrt(zeta2) c_i <u, x>

The c_i sum to 0, so f = |x|^2 / 2. Let q_i = 1 - gam (1 + spread c_i). At k steps after a
synchronization, the mean model has expectation m_k along u and total variance V_k:

    m_k = mean_i (q_i^k m_0 - gam sqrt(zeta2) c_i S_k),  S_k = sum_{l<k} q_i^l
    V_k = (mean_i q_i^k)^2 V_0 + (gam^2 sigma2 / n^2) sum_i sum_{l<k} q_i^(2l)

With a common Hessian, local steps do not affect the mean model (`theory.testbed.exact.moments`).
Here they bias it by about gam (H - 1) spread sqrt(zeta2) / 2.

`fixed_point` gives the fixed point of noiseless GD on f_i(x) = (x - z_i)'A_i(x - z_i)/2 + const. H
local steps multiply x - z_i by M_i = (I - gam A_i)^H, so the fixed point after mixing by W solves

    x_i = sum_j W_ij (z_j + M_j (x_j - z_j))

If W averages exactly, all workers have one model: sum_i (I - M_i) x = sum_i (I - M_i) z_i.
"""

from dataclasses import dataclass
from math import sqrt

import numpy as np

from theory.testbed import Floats, linear_terms
from theory.testbed.heterogeneous import HeterogeneousQuadratic

# The keys of `fixed_point_distances`, under which a trial passes them to its checks.
BIAS_KEY = "end"
INITIAL_DISTANCE_KEY = "way"


@dataclass(frozen=True)
class HeterogeneousCurvature:
    """Quadratics of n >= 2 workers with curvatures 1 + spread c_i, where |c_i| <= sqrt(2).

    `curvature_spread` must be below 1 / sqrt(2), and `zeta2` is the heterogeneity at x*.
    """

    n: int
    curvature_spread: float
    zeta2: float
    sigma2: float

    @property
    def c(self) -> Floats:
        """The c_i (n,), with mean 0 and mean square 1."""
        return linear_terms(self.n, 1, 1.0)[:, 0]

    @property
    def L(self) -> float:
        """The smoothness of all f_i."""
        return float(1 + self.curvature_spread * self.c.max())

    def moments(self, H: int, T: int, gam: float, start: float = 0.0) -> tuple[Floats, Floats]:
        """Return the mean along u and the variance of the mean model at t = 0 .. T; H divides T.

        All models begin at `start` u, and the minimum is at 0. E|xbar_t|^2 is mean^2 + variance.
        """
        steps = np.arange(H + 1)
        c = self.c
        powers = (1 - gam * (1 + self.curvature_spread * c)) ** steps[:, None]  # q_i^k, (H + 1, n)

        # Within a round, m_k = decay_k m_0 + drift_k and V_k = decay_k^2 V_0 + noise_k.
        decay = powers.mean(axis=1)
        drift = -gam * sqrt(self.zeta2) * (_exclusive_cumsum(powers) @ c) / self.n
        noise = gam**2 * self.sigma2 / self.n**2 * _exclusive_cumsum(powers**2).sum(axis=1)

        mean = np.full(T + 1, start)
        variance = np.zeros(T + 1)
        for first in range(0, T, H):
            round_ = slice(first, first + H + 1)
            mean[round_] = decay * mean[first] + drift
            variance[round_] = decay**2 * variance[first] + noise
        return mean, variance

    def heterogeneity(self, mean: Floats, variance: Floats) -> float:
        """Return the largest E (1/n) sum |grad f_i - grad f|^2 at mean models of these moments."""
        # grad f_i(x) - grad f(x) = c_i (spread x + sqrt(zeta2) u), and the mean of c_i^2 is 1.
        along_u = self.curvature_spread * mean + sqrt(self.zeta2)
        return float((along_u**2 + self.curvature_spread**2 * variance).max())


def _exclusive_cumsum(rows: Floats) -> Floats:
    return np.cumsum(rows, axis=0) - rows


def fixed_point(problem: HeterogeneousQuadratic, gam: float, H: int, w: Floats) -> Floats:
    """Return the fixed point (n, d) of H local steps followed by mixing with W (n, n)."""
    n, d = problem.b.shape
    # The problem has grad f_i(x) = A_i (x - b_i) + s_i, which is 0 at z_i.
    minimizers = problem.b - np.linalg.solve(problem.A, problem.s[..., None])[..., 0]
    decay = np.linalg.matrix_power(np.eye(d) - gam * problem.A, H)  # M_i

    # Solve x_i - sum_j W_ij M_j x_j = sum_j W_ij (z_j - M_j z_j).
    offsets = minimizers - np.einsum("ijk,ik->ij", decay, minimizers)
    mixed = np.einsum("ij,jkm->ikjm", w, decay).reshape(n * d, n * d)
    solution: Floats = np.linalg.solve(np.eye(n * d) - mixed, (w @ offsets).ravel())
    return solution.reshape(n, d)


def fixed_point_distances(problem: HeterogeneousQuadratic, models: Floats) -> dict[str, float]:
    """Return the bias |mean x_i - x*| and the RMS of |x0 - x_i| at the `fixed_point` (n, d)."""
    initial = ((problem.x0 - models) ** 2).sum(axis=1).mean()
    bias = np.linalg.norm(models.mean(axis=0) - problem.optimum)
    return {BIAS_KEY: float(bias), INITIAL_DISTANCE_KEY: float(np.sqrt(initial))}
