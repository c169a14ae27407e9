"""Asynchronous SGD with one gradient per step: x_{t+1} = x_t - gam C(g(x_{t - tau_t})).

`run` simulates a trial. `second_moments` gives the exact moments on quadratics without compression,
where coordinates decouple. For curvature a,

    x_{t+1} = x_t - gam (a x_{read_t} + xi_t),    x_t = m_t - gam sum_{s<t} K_{t,s} xi_s,
    m_{t+1} = m_t - gam a m_{read_t},             K_{t+1,.} = K_{t,.} - gam a K_{read_t,.} + e_t.

Here read_t = t - tau_t is the step whose model was read, m the mean of x, K its response to the
noise xi, and e_t a unit vector. The gradient is taken at y_t = x_{read_t}.
"""

from dataclasses import replace
from typing import NamedTuple

import numpy as np
import sympy as sp

from theory.symbols import L, tau
from theory.testbed import Floats, Problem, Quadratic
from theory.testbed.measured import Trajectory
from theory.testbed.recursions.compressed import compress, compressor_draws
from theory.testbed.recursions.events import Arrivals, Ints, seeded_arrivals
from theory.testbed.trial import Trial

STABILITY_LIMIT = 2 * sp.sin(sp.pi / (2 * (2 * tau + 1))) / L
"""The largest stable step size on quadratics with a constant delay tau.

x_{t+1} = x_t - gam L x_{t-tau} has the modes z^t, z^(tau+1) - z^tau + gam L = 0; the first of them
to leave the unit circle is z = exp(i pi / (2 tau + 1)), where |z - 1| = gam L.
"""


def arrival_schedules(trial: Trial) -> list[Arrivals]:
    """Return the arrival schedule for each seed of a parameter-server trial."""
    if trial.staleness is None:
        raise ValueError(f"{trial.theorem} has no server")
    clocks = trial.T // trial.n if trial.as_implemented else np.inf
    return [
        seeded_arrivals(trial.n, trial.T, trial.staleness, trial.speeds, seed, clocks)
        for seed in trial.seed_range
    ]


def run(trial: Trial, oracle: Problem, xi: Floats) -> Trajectory:
    """Return the trajectories of all seeds, given the gradient noise xi (S, T, 1, d).

    With error feedback, v = x - sum_i e_i, and only this sum of the residuals is recorded.
    """
    schedules = arrival_schedules(trial)
    read = np.stack([arrivals.read for arrivals in schedules])  # (S, T)
    worker = np.stack([arrivals.worker for arrivals in schedules])
    step_sizes = trial.step_sizes()
    seeds = np.arange(trial.seeds)
    u = compressor_draws(replace(trial, n=1), oracle.d)

    y = np.empty(xi.shape)
    g = np.empty(xi.shape)
    decoded = np.empty(xi.shape)
    x = np.tile(oracle.x0, (trial.seeds, trial.T + 1, 1))
    e = np.zeros((trial.seeds, trial.n, oracle.d))
    residual_sum = np.zeros_like(x)

    for t in range(trial.T):
        y[:, t, 0] = x[seeds, read[:, t]]
        g[:, t] = decoded[:, t] = oracle.gradients(y[:, t]) + xi[:, t]
        if trial.compressor != "identity":
            # The sender compresses p = g + e / gam, and with error feedback keeps gam (p - C(p)).
            residual = e[seeds, worker[:, t]]
            p = g[:, t, 0] + trial.residual_weight * residual / step_sizes[t]
            decoded[:, t, 0] = compress(trial.compressor, trial.k, p, u[:, t, 0])
            if trial.residual_weight:
                e[seeds, worker[:, t]] = step_sizes[t] * (p - decoded[:, t, 0])
                residual_sum[:, t + 1] = e.sum(axis=1)
        x[:, t + 1] = x[:, t] - step_sizes[t] * decoded[:, t, 0]

    delays = np.stack([arrivals.delays for arrivals in schedules])
    if trial.compressor != "identity" and trial.residual_weight:
        return Trajectory(y, g, x - residual_sum, residual_sum[:, :, None], delays=delays)
    return Trajectory(y, g, x, decompressed=decoded, delays=delays)


class SecondMoments(NamedTuple):
    """E x_t^2 and E (x_t - y_t)^2 by coordinate, (T + 1, d) and (T, d)."""

    squares: Floats
    delay_error2: Floats


def second_moments(read: Ints, step_sizes: Floats, oracle: Quadratic) -> SecondMoments:
    """Return the exact moments of one schedule, read (T,) and steps (T,), on a quadratic."""
    squares = np.empty((read.size + 1, oracle.d))
    delay_error2 = np.empty((read.size, oracle.d))
    for a, x0 in np.unique(np.column_stack((oracle.a, oracle.x0)), axis=0).tolist():
        columns = (oracle.a == a) & (oracle.x0 == x0)
        found = _coordinate_moments(read, step_sizes, a, x0, oracle.sigma2 / oracle.d)
        squares[:, columns], delay_error2[:, columns] = (part[:, None] for part in found)
    return SecondMoments(squares, delay_error2)


def _coordinate_moments(
    read: Ints, step_sizes: Floats, a: float, x0: float, variance: float
) -> tuple[Floats, Floats]:
    """Return E x_t^2 (T + 1,) and E (x_t - y_t)^2 (T,) of one coordinate."""
    last_use = {int(r): t for t, r in enumerate(read)}  # last use of each row of K
    m = np.empty(read.size + 1)
    k = {0: np.zeros(read.size)}
    m[0] = x0
    squares = np.empty(m.size)
    delay_error2 = np.empty(read.size)
    squares[0] = x0**2

    for t, (r, gam) in enumerate(zip(read.tolist(), step_sizes.tolist(), strict=True)):
        k_now = k[t]
        k_read = k[r]
        missed = k_now[:t] - k_read[:t]
        delay_error2[t] = (m[t] - m[r]) ** 2 + variance * float(missed @ missed)

        # The recursions of m and K; the rows in k include the factor gam.
        m[t + 1] = m[t] - gam * a * m[r]
        row = k_now - gam * a * k_read
        row[t] += gam
        k[t + 1] = row
        squares[t + 1] = m[t + 1] ** 2 + variance * float(row[: t + 1] @ row[: t + 1])

        # Drop the rows that no later step reads.
        for old in {t, r}:
            if last_use.get(old, -1) <= t:
                del k[old]
    return squares, delay_error2
