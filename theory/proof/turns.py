"""The values on a run of the names in `theory.proof.axioms.turns`.

Vectors are (steps, 1, d) and scalars (steps, 1, 1), as in `theory.proof.runs`.
"""

import numpy as np

from theory.proof.runs import Array, SimulatedRun, sq_norm


def _lead(run: SimulatedRun, *, after_step: bool = False) -> Array:
    """Return the m_ti before or after each step, (steps, 1, workers)."""
    lead = run.weighted.order.lead
    return (lead[1:] if after_step else lead[:-1])[:, None]


def own_gradient_at_minimum(run: SimulatedRun) -> Array:
    """Return grad f_i(x*) of each step's worker."""
    return run.worker_grads(run.x_star)


def shift(run: SimulatedRun) -> Array:
    """Return (z - v) / gam = sum_i m_i grad f_i(x*)."""
    return np.asarray(_lead(run) @ run.weighted.all_gradients(run.x_star))


def shifted_model(run: SimulatedRun) -> Array:
    """Return z."""
    return np.asarray(run.virtual + run.lr * shift(run))


def own_slope(run: SimulatedRun) -> Array:
    """Return grad B_i(y) of each step's worker."""
    return np.asarray(run.g_exact - own_gradient_at_minimum(run))


def lead_slope(run: SimulatedRun) -> Array:
    """Return sum_i m_i' grad B_i(z), with the leads after the step."""
    gradients = run.weighted.all_gradients
    slopes = gradients(shifted_model(run)) - gradients(run.x_star)
    return np.asarray(_lead(run, after_step=True) @ slopes)


def _values(run: SimulatedRun) -> Array:
    """Return B_i(z) of all workers, (steps, workers, 1)."""
    return run.weighted.above_tangents(shifted_model(run))


def own_value(run: SimulatedRun) -> Array:
    """Return B_i(z) of each step's worker."""
    return np.asarray(_values(run)[run.t, run.weighted.order.workers, None])


def potential(run: SimulatedRun) -> Array:
    """Return V."""
    distance2 = sq_norm(shifted_model(run) - run.x_star)
    return np.asarray(np.maximum(distance2 + 2 * run.lr * _lead(run) @ _values(run), 0))
