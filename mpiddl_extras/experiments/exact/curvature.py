"""Exact moments of local SGD on quadratics with heterogeneous curvature.

n workers take H local steps of size gam between exchanges, with gradient noise of variance sigma2.
With u the unit vector along (1, .., 1), and one number c_i for each worker,

    f_i(x) = (1 + spread c_i)/2 |x|^2 + sqrt(zeta2) c_i <u, x>

The c_i sum to 0, so f = |x|^2 / 2. Let q_i = 1 - gam (1 + spread c_i). At k steps after a
synchronization, the mean model has expectation m_k along u and total variance V_k:

    m_k = mean_i (q_i^k m_0 - gam sqrt(zeta2) c_i S_k),  S_k = sum_{l<k} q_i^l
    V_k = (mean_i q_i^k)^2 V_0 + (gam^2 sigma2 / n^2) sum_i sum_{l<k} q_i^(2l)

With a common Hessian, local steps do not affect the mean model (`theory.testbed.exact.moments`).
Here they bias it by about gam (H - 1) spread sqrt(zeta2) / 2.
"""

from dataclasses import dataclass
from math import sqrt

import numpy as np

from theory.testbed import Floats, linear_terms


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
