"""Asynchronous SGD with one gradient per step: x_{t+1} = x_t - gam C(g(x_{t - tau_t}))."""

from dataclasses import replace

import numpy as np

from theory.testbed import Floats, Problem
from theory.testbed.measured import Trajectory
from theory.testbed.recursions.compressed import compress, compressor_draws
from theory.testbed.recursions.events import Arrivals, seeded_arrivals
from theory.testbed.trial import Trial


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
