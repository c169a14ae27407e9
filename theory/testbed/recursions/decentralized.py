"""NumPy simulations of CHOCO-SGD, DCD-PSGD, D2, gradient tracking and push-sum.

Compressed gossip. Let X be the models after the local steps, X_prev those after the previous
exchange, and H the public estimates of the models:

choco  H <- H + C(X - H);  X <- X + consensus_step (W H - H)
dcd    X <- X_prev + C(W X_prev - X_prev + X - X_prev)

Without `sends_differences`, the estimate is C(X). In CHOCO-SGD the compression error stays in
X - H until the next message; in DCD-PSGD it moves the mean model.

D2 and gradient tracking correct for heterogeneous gradients:

D2        X_1 = W (X_0 - gam G_0),   X_{t+1} = W (2 X_t - X_{t-1} - gam (G_t - G_{t-1}))
tracking  Y_0 = G_0,   X_{t+1} = W (X_t - gam Y_t),   Y_{t+1} = W Y_t + G_{t+1} - G_t

In both, the mean model moves by -gam times the mean gradient: the D2 updates telescope, and
tracking maintains mean Y = mean G. At a fixed point X = W X and the mean gradient is 0, so all
models equal x* for any heterogeneity.

Push-sum iterates x <- P x and w <- P w, with w_0 = 1 and a column-stochastic P, and workers use
z = x / w. Both sum x and sum w = n are invariant. With xbar = (1/n) sum x, the deviation
q = x - xbar w sums to 0, follows q <- P q, and gives z - xbar = q / w. If P phi = phi > 0 and sum
phi = 1, then w tends to n phi. In the norm |q|^2 = sum_i q_i^2 / phi_i, each round contracts q by
at least the factor

    lam = |D^(-1/2) (P - phi 1') D^(1/2)|_2,   D = diag(phi).

The asymptotic factor is |lambda_2(P)|, which equals lam if P is reversible (P_ij phi_j = P_ji
phi_i). A doubly stochastic P has phi = 1/n, w = 1 and the lam of gossip. `theory.common.choices`
lists the push-sum topologies.
"""

from typing import Any

import numpy as np
from numpy.typing import NDArray

from theory.communication.mixing import mixing_matrix
from theory.testbed import Problem
from theory.testbed.algorithms import Choco, GradientTracking
from theory.testbed.graph_constants import graph_and_consensus_step, push_sum_matrix
from theory.testbed.measured import Trajectory
from theory.testbed.recursions import synchronous
from theory.testbed.recursions.compressed import compress, compressor_draws
from theory.testbed.trial import Trial


def run_compressed_gossip(trial: Trial, oracle: Problem, xi: NDArray[Any]) -> Trajectory:
    """Run CHOCO-SGD or DCD-PSGD; from distinct starts, only average."""
    is_choco = isinstance(trial.algorithm, Choco)
    keeps_estimates = trial.algorithm == Choco(sends_differences=True)
    x = trial.initial_models(oracle)
    graph, consensus_step = graph_and_consensus_step(trial.topology)
    mixing = consensus_step * (mixing_matrix(graph, trial.n) - np.eye(trial.n))
    step_sizes = trial.step_sizes()
    u = compressor_draws(trial, oracle.d)

    # What is recorded for every step; see `Trajectory`.
    shape = (len(x), trial.T, *x.shape[1:])
    queries = np.empty(shape)
    g = np.zeros(shape)
    inputs = np.zeros(shape)
    errors = np.zeros(shape)
    virtual = np.empty((len(x), trial.T + 1, oracle.d))

    # The workers' state: the momentum m, the compression error e and the public estimates h.
    x_prev = x
    m = np.zeros_like(x)
    virtual[:, 0] = x.mean(axis=1)
    e = m
    h = x if keeps_estimates and not trial.only_averages else m
    for t in range(trial.T):
        # The local step. Only CHOCO-SGD keeps its error between messages.
        queries[:, t] = x
        e = e if is_choco else m * 0
        if not trial.only_averages:
            g[:, t] = oracle.stochastic_grads(x, xi[:, t])
        m = trial.momentum * m + g[:, t] if trial.momentum else g[:, t]
        x = x - step_sizes[t] * m

        # The exchange; `mixing` is consensus_step (W - I).
        if (t + 1) % trial.H == 0:
            difference = x - h if is_choco else mixing @ x_prev + x - x_prev
            decoded = compress(trial.compressor, trial.k, difference, u[:, t])
            inputs[:, t] = difference / step_sizes[t]
            e = difference - decoded
            if is_choco:
                x = x + mixing @ (h + decoded)
                h = h + decoded if keeps_estimates else h
            else:
                x = x_prev + decoded
            x_prev = x

        errors[:, t] = e
        pending = step_sizes[t] * trial.momentum / (1 - trial.momentum)
        virtual[:, t + 1] = np.einsum("sid->sd", x - pending * m if pending else x) / trial.n

    if not is_choco:
        decompressed = g + errors / step_sizes[:, None, None]
        return Trajectory(queries, g, virtual, decompressed=decompressed, inputs=inputs)
    e = np.concatenate((np.zeros_like(errors[:, :1]), errors), axis=1)
    return Trajectory(queries, g, virtual, e, inputs=inputs)


def run_tracking(trial: Trial, oracle: Problem, draws: NDArray[Any]) -> Trajectory:
    """Run D2 or gradient tracking, given the gradients' random draws (S, T, n, ...)."""
    w = mixing_matrix(trial.topology, trial.n)
    gam = trial.lr
    queries, g = np.empty((2, *draws.shape[:3], oracle.d))
    x, virtual = (np.tile(oracle.x0, (len(draws), rows, 1)) for rows in (trial.n, trial.T + 1))

    tracker = g_previous = np.zeros_like(x)
    unmixed = x
    for t in range(trial.T):
        queries[:, t] = x
        g[:, t] = oracle.stochastic_grads(x, draws[:, t])
        if isinstance(trial.algorithm, GradientTracking):
            tracker = tracker + g[:, t] - g_previous
            g_previous = g[:, t]
            x = w @ (x - gam * tracker)
            tracker = w @ tracker
        else:  # D2; `unmixed` is X_{t-1} - gam G_{t-1}
            corrected = 2 * x - unmixed - gam * g[:, t] if t else x - gam * g[:, t]
            unmixed = x - gam * g[:, t]
            x = w @ corrected
        virtual[:, t + 1] = np.einsum("sid->sd", x) / trial.n
    return Trajectory(queries, g, virtual)


def run_push_sum(trial: Trial, oracle: Problem, draws: NDArray[Any]) -> Trajectory:
    """Run push-sum, with query points x / w and virtual iterates mean x.

    With gradients, the workers mix by P, and only a proof uses the weights.
    """
    if not trial.only_averages:
        return synchronous.run(trial, oracle, draws)
    x = trial.initial_models(oracle)
    p = push_sum_matrix(trial.topology, trial.n)
    w = np.ones(trial.n)
    seeds, n, d = x.shape
    queries = np.empty((seeds, trial.T, n, d))
    virtual = np.empty((seeds, trial.T + 1, d))
    for t in range(trial.T):
        queries[:, t] = x / w[:, None]
        virtual[:, t] = x.mean(axis=1)
        x = p @ x
        w = p @ w
    virtual[:, trial.T] = x.mean(axis=1)
    return Trajectory(queries, np.zeros_like(queries), virtual)
