"""Exact second moments of error feedback with random masks.

The loss is f = |x|^2 / 2, with additive gradient noise xi_i and residuals e_i:

    p_i = gam (x + xi_i) + e_i,   x <- x - (1/n) sum_i m_i p_i,   e_i <- (1 - m_i) p_i

Each worker draws its own mask m_i, whose entries are 1 with probability q = k/d. Workers are
exchangeable and coordinates decouple, so the recursion closes on A = E x^2, B = E x e_i, C = E
e_i^2 and D = E e_i e_j for i != j. With s the noise variance per coordinate, it follows from

    E p_i^2 = gam^2 (A + s) + 2 gam B + C,  E p_i p_j = gam^2 A + 2 gam B + D,  E x p_i = gam A + B.
"""

import numpy as np

from theory.testbed import Floats


def random_mask_distances(
    n: int, q: float, gam: float, sigma2: float, T: int, start: float = 0.0
) -> Floats:
    """Return E|x_t|^2 at t = 0 .. T, from |x_0|^2 = `start`; q in (0, 1] is the fraction sent."""
    distance2 = np.full(T + 1, start)
    A = start  # E x^2
    B = 0.0  # E x e_i
    C = 0.0  # E e_i^2
    D = 0.0  # E e_i e_j

    for t in range(T):
        pi_pi = gam**2 * (A + sigma2) + 2 * gam * B + C
        pi_pj = gam**2 * A + 2 * gam * B + D
        x_pi = gam * A + B
        step2 = (q * pi_pi + (n - 1) * q**2 * pi_pj) / n  # E (mean_i m_i p_i)^2

        A = A - 2 * q * x_pi + step2
        B = (1 - q) * (x_pi - (n - 1) / n * q * pi_pj)
        C = (1 - q) * pi_pi
        D = (1 - q) ** 2 * pi_pj
        distance2[t + 1] = A
    return distance2
