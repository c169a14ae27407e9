"""Affine recursions, solved for all steps at once."""

import numpy as np

from theory.testbed import Floats


def affine_scan(first: Floats, factors: Floats, added: Floats) -> Floats:
    """Return x_0 = `first` and x_{t+1} = factors_t x_t + added_t, elementwise, (T + 1, ...).

    Two steps compose to one affine map, which halves the recursion.
    """
    x = np.empty((len(factors) + 1, *first.shape))
    if len(factors) < 2:
        x[0] = first
    else:
        even = slice(0, -1, 2)
        odd = slice(1, None, 2)
        two_steps = factors[odd] * factors[even], factors[odd] * added[even] + added[odd]
        x[::2] = affine_scan(first, *two_steps)
    x[1::2] = factors[::2] * x[:-1:2] + added[::2]
    return x
