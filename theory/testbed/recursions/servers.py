"""Parameter servers whose workers have different objectives: SSP, EASGD and DoubleSqueeze.

All record every worker's point y_i and gradient g_i at its own step t.
"""

from typing import Any

import numpy as np
from numpy.typing import NDArray

from theory.testbed import Floats, Problem
from theory.testbed.algorithms import DoubleSqueeze, ElasticAveraging
from theory.testbed.measured import Trajectory
from theory.testbed.recursions.compressed import compress
from theory.testbed.recursions.events import Ints
from theory.testbed.recursions.views import server_views, stalest_views
from theory.testbed.trial import Trial


def visible_updates(trial: Trial, seed: int, d: int) -> tuple[Ints, Ints]:
    """Return the order of the reads t n + i, and the updates (T n, n, d) of each worker in each.

    Even entries come from a server that applies updates on arrival. Odd entries stand for a second
    server, and are as stale as the lead allows. With `as_implemented`, there is only the first.
    """
    order, first = server_views(trial.n, trial.T, trial.lead, trial.speeds, seed)
    stalest = stalest_views(trial.n, trial.T, trial.lead).visible
    second = first if trial.as_implemented else stalest
    return order, np.where(np.arange(d) % 2, second[..., None], first[..., None])


def run_ssp(trial: Trial, oracle: Problem, draws: NDArray[Any]) -> Trajectory:
    """Run y_i = x_0 - (gam / n) (the visible gradients); v has all those of earlier rounds."""
    n = trial.n
    d = oracle.d
    seeds = np.arange(trial.seeds)
    reads = [visible_updates(trial, seed, d) for seed in trial.seed_range]
    order, visible = map(np.stack, zip(*reads, strict=True))

    # sums[:, t, i] is the sum of worker i's first t gradients. Flat indices into it are faster.
    sums = np.zeros((trial.seeds, trial.T + 1, n, d))
    rows = sums.reshape(-1, d)
    first_entries = np.arange(n * d).reshape(n, d) + sums[0].size * seeds[:, None, None]
    own_rows = order.T + seeds * (trial.T + 1) * n
    points, gradients = np.empty((2, trial.T * n, trial.seeds, d))
    x0 = oracle.x0

    # Follow the reads in the order in which they happen, for all seeds at once.
    for k, (read, t, i) in enumerate(zip(order.T, *np.divmod(order.T, n), strict=True)):
        included = sums.take(visible[seeds, read] * (n * d) + first_entries)
        point = points[k] = x0 - trial.lr * (np.einsum("sid->sd", included) / n)
        gradients[k] = oracle.stochastic_grads(point[:, None], draws[seeds, t])[seeds, i]
        rows[own_rows[k] + n] = rows.take(own_rows[k], axis=0) + gradients[k]

    at = np.argsort(order).reshape(-1, trial.T, n), seeds[:, None, None]
    y, g = points[at], gradients[at]
    return Trajectory(y, g, oracle.x0 - trial.lr * sums.mean(axis=2))


def run_easgd(trial: Trial, oracle: Problem, draws: NDArray[Any]) -> Trajectory:
    """Run synchronous EASGD; v is the mean of the n models and the centre."""
    assert isinstance(trial.algorithm, ElasticAveraging)
    y, g = np.empty((2, trial.seeds, trial.T, trial.n, oracle.d))
    v = np.tile(oracle.x0, (trial.seeds, trial.T + 1, 1))
    x = np.tile(oracle.x0, (trial.seeds, trial.n, 1))
    centre = v[:, :1].copy()
    for t in range(trial.T):
        y[:, t] = x
        g[:, t] = oracle.stochastic_grads(x, draws[:, t])
        x = x - trial.lr * g[:, t]
        if (t + 1) % trial.H == 0:
            elastic = trial.algorithm.moving_rate / trial.n * (x - centre)
            x = x - elastic
            centre = centre + elastic.sum(axis=1, keepdims=True)
        v[:, t + 1] = (np.einsum("sid->sd", x) + centre[:, 0]) / (trial.n + 1)
    return Trajectory(y, g, v)


def run_double_squeeze(trial: Trial, oracle: Problem, xi: Floats) -> Trajectory:
    """Run error feedback with one model x (S, d), which all workers share.

    p_i = gam g_i(x) + e_i;  x <- x - mean C(p_i);  e_i <- p_i - C(p_i)

    The server compresses that mean in the same way, and v lacks its residual too.
    """
    assert isinstance(trial.algorithm, DoubleSqueeze)
    step_sizes = trial.step_sizes()
    y = np.empty(xi.shape)
    g = np.empty(xi.shape)
    inputs = np.empty(xi.shape)
    x = np.tile(oracle.x0, (trial.seeds, 1))
    e = np.zeros((trial.seeds, trial.T + 1, trial.n, oracle.d))
    v = np.tile(oracle.x0, (trial.seeds, trial.T + 1, 1))
    server_residual = np.zeros_like(x)

    for t in range(trial.T):
        y[:, t] = x[:, None]
        g[:, t] = oracle.stochastic_grads(y[:, t], xi[:, t])

        p = step_sizes[t] * g[:, t] + trial.residual_weight * e[:, t]
        inputs[:, t] = p / step_sizes[t]
        sent = compress(trial.compressor, trial.k, p)
        e[:, t + 1] = p - sent

        total = sent.mean(axis=1) + server_residual
        reply = compress(trial.compressor, trial.algorithm.server_k, total)
        server_residual = total - reply
        x = x - reply
        v[:, t + 1] = x - e[:, t + 1].mean(axis=1) - server_residual
    return Trajectory(y, g, v, residuals=e, inputs=inputs)
