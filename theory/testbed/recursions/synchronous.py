"""Synchronous SGD with local steps, gossip, momentum, a constant delay and compression.

    y_i = x_i of `delay` steps before;  m_i <- mom m_i + g_i(y_i);  x_i <- x_i - gam m_i

Workers communicate in each of the first `warmup` steps, and then every H steps. They mix after that
step, x <- W x, or before it. With a compressor, they send the sum d_i of their steps since the
previous exchange, which left them at s_i:

    p_i = d_i + e_i;  x_i <- sum_j W_ij (s_j - C(p_j));  e_i <- p_i - C(p_i)

Here v = mean x - mean e - gam mom/(1 - mom) mean m moves by -gam/(1 - mom) mean g. Without error
feedback, the error C(p_i) - p_i also moves v; it is added to the round's last gradient.
"""

from typing import Any

import numpy as np
from numpy.typing import NDArray

from theory.common import choices
from theory.testbed import Problem
from theory.testbed.graph_constants import mixing_matrices
from theory.testbed.measured import Trajectory
from theory.testbed.recursions.compressed import compress, compressor_draws
from theory.testbed.trial import Trial


def run(trial: Trial, oracle: Problem, draws: NDArray[Any]) -> Trajectory:
    """Return the trajectories of all seeds. From distinct starts, the workers only average."""
    step_sizes = trial.step_sizes()
    matrices = mixing_matrices(trial.topology, trial.n)  # the rounds take them in turn
    exchanges = [*range(trial.warmup), *range(trial.warmup + trial.H - 1, trial.T, trial.H)]
    matrix_at = {t: matrices[index % len(matrices)] for index, t in enumerate(exchanges)}

    # What is recorded: the models before each step, the gradients and the mean momentum. During
    # the loop, the step is the first index, since contiguous slices are faster.
    shape = (trial.seeds, trial.n, oracle.d)
    draws = np.ascontiguousarray(draws.swapaxes(0, 1))
    models = np.empty((trial.T + 1, *shape))
    g = np.zeros((trial.T, *shape))
    pending = np.zeros((trial.T + 1, trial.seeds, oracle.d))
    if compresses := trial.compressor != "identity":
        u = compressor_draws(trial, oracle.d)
        inputs = np.zeros(g.shape)
        residuals = np.zeros(models.shape)

    x = s = models[0] = trial.initial_models(oracle)
    m = d = e = zero = np.zeros(shape)
    momentum_share = trial.momentum / (1 - trial.momentum) / trial.n
    takes_steps = not trial.only_averages
    mixes_first = trial.gossip == choices.MIX_THEN_STEP
    for t, gam in enumerate(step_sizes):
        gradient = zero
        if takes_steps:
            gradient = g[t] = oracle.stochastic_grads(models[max(t - trial.delay, 0)], draws[t])
        m = trial.momentum * m + gradient if trial.momentum else gradient
        if trial.momentum:
            pending[t + 1] = np.einsum("sid->sd", m) * (gam * momentum_share)

        w = matrix_at.get(t)
        step = gam * m
        if not compresses:
            if w is None:
                x = x - step
            else:
                x = w @ x - step if mixes_first else w @ (x - step)
        elif w is None:
            d = d + step
            x = s - d
            residuals[t + 1] = e
        else:
            p = inputs[t] = d + step + trial.residual_weight * e
            sent = compress(trial.compressor, trial.k, p, u[:, t])
            x = s = w @ (s - sent)
            d = zero
            e = residuals[t + 1] = p - sent
        models[t + 1] = x

    models, g, pending = map(_by_seed, (models, g, pending))
    y = models[:, np.maximum(np.arange(trial.T) - trial.delay, 0)]
    v = np.einsum("stid->std", models) / trial.n - pending
    if not compresses:
        return Trajectory(y, g, v)

    sizes = np.asarray(step_sizes)[:, None, None]
    inputs, residuals = _by_seed(inputs) / sizes, _by_seed(residuals)
    if trial.residual_weight:
        v -= np.einsum("stid->std", residuals) / trial.n
        return Trajectory(y, g, v, residuals=residuals, inputs=inputs)
    errors = -residuals[:, 1:] / sizes * np.isin(range(trial.T), exchanges)[:, None, None]
    return Trajectory(y, g, v, decompressed=g + errors, inputs=inputs)


def _by_seed(by_step: NDArray[Any]) -> NDArray[Any]:
    return np.ascontiguousarray(by_step.swapaxes(0, 1))
