"""Step an optimizer along seeded random gradients."""

import numpy as np

LAYERS = (slice(0, 5), slice(5, 6), slice(6, 12))


def directions(steps=20, size=12, dtype=np.float64, seed=0):
    return np.random.default_rng(seed).standard_normal((steps, size)).astype(dtype)


def trajectory(optimizer, start, grads, layers=LAYERS):
    """Return the models (steps + 1, d) that `optimizer` visits from `start` (d,)."""
    x = start.copy()
    state = optimizer.open(x, layers)
    models = [x.copy()]
    for t, g in enumerate(grads):
        state.apply(x, g, t)
        models.append(x.copy())
    return np.array(models)


START = np.random.default_rng(1).standard_normal(12)
