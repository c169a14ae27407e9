"""The exact limits of stability on quadratics, for delayed gradients and for D2.

With the curvature a, c = gam a and an eigenvalue l of W, the characteristic equation of D2 is

    z^2 - l (2 - c) z + l (1 - c) = 0.

For 0 < c < 2 its roots are inside the unit circle if and only if l > -1/(3 - 2 c), which tends to
-1/3 for small step sizes. The mean, l = 1, has the roots 1 - c and 1; the first step eliminates the
latter.
"""

import numpy as np
import sympy as sp

from theory.symbols import L, tau

STABILITY_LIMIT = 2 * sp.sin(sp.pi / (2 * (2 * tau + 1))) / L
"""The largest stable step size on quadratics with a constant delay tau.

x_{t+1} = x_t - gam L x_{t-tau} has the modes z^t, z^(tau+1) - z^tau + gam L = 0; the first of them
to leave the unit circle is z = exp(i pi / (2 tau + 1)), where |z - 1| = gam L.
"""


def d2_spectral_radius(eigenvalue: float, step: float) -> float:
    """Return the largest modulus of D2's characteristic roots for gam a = `step`."""
    return float(np.abs(np.roots([1, -eigenvalue * (2 - step), eigenvalue * (1 - step)])).max())
