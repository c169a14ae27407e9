"""Exact second moments of linear recursions: bounds and rates without sampling noise.

The `Quadratic` test problems have curvatures a_j, per-worker linear terms s and
additive noise xi. On them, BSP, local SGD and gossip with a symmetric W are linear, and decouple
across coordinates j and eigenvectors u_k of W. With x_jk = u_k' x_j (x_j holds coordinate j of all
workers) and W_t = W every H steps, else I,

    x_jk <- l_k ((1 - gam_t a_j) x_jk - gam_t s_jk - gam_t xi_jk),   l_k the eigenvalue of W_t,

so the scalar mean m and variance c of each mode follow

    m <- l ((1 - gam a) m - gam s),     c <- l^2 ((1 - gam a)^2 c + gam^2 sigma2 / d)

If mixing comes first, m <- (l - gam a) m - gam s and c <- (l - gam a)^2 c + gam^2 sigma2 / d.
Noise shared by all workers has n times the variance in u_0 and none elsewhere. The mean model is
the mode u_0 = (1, .., 1) / sqrt(n), l_0 = 1. The consensus distance is summed over the other modes,
which avoids cancellation.

With momentum, m' = mom m + a x + xi and x' = x - gam m', where xi is the mean noise of n workers.
In a coordinate of curvature a, the pair (x, m) has mean u and covariance C with

    u <- M u,   C <- M C M' + (sigma2 / (n d)) b b',   M = [[1 - gam a, -gam mom], [a, mom]],

where b = (-gam, 1). The distance to v = x - eta mom m is eta mom |m|.

Moments for parameter servers are in `delays`, and for least squares and random-k in `noise`.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import NamedTuple

import numpy as np

from theory.common import choices
from theory.common.weighted_mean import running_weighted_mean
from theory.communication.mixing import TIME_VARYING, mixing_matrix, period_matrices
from theory.statement import Measure
from theory.testbed import Floats, LeastSquares, Quadratic
from theory.testbed.algorithms import Server, StaleViews, Synchronous
from theory.testbed.exact import delays
from theory.testbed.exact.affine import affine_scan
from theory.testbed.exact.noise import random_k_moments, second_moments
from theory.testbed.recursions import delayed
from theory.testbed.trial import Trial


class MomentumMoments(NamedTuple):
    """E x_t^2 by coordinate, and E |x_t - v_t|^2: (T + 1, d) and (T + 1,)."""

    model2: Floats
    momentum_offset2: Floats


def is_heavy_ball(trial: Trial) -> bool:
    """Whether the trial is synchronous, uncompressed SGD with heavy-ball momentum."""
    exact_average = trial.H == 1 and (trial.topology, trial.compressor) == ("complete", "identity")
    undelayed = trial.noise == choices.INDEPENDENT and trial.staleness is None and not trial.delay
    return bool(trial.momentum and exact_average and undelayed)


def momentum_second_moments(trial: Trial, oracle: Quadratic) -> MomentumMoments:
    """Return the moments of momentum SGD. The workers' linear terms cancel in the mean."""
    gam = trial.lr
    mom = trial.momentum
    a = oracle.a

    # M and (sigma2 / (n d)) b b' of the module's docstring, for each coordinate.
    transition = np.empty((oracle.d, 2, 2))
    transition[:, 0, 0] = 1 - gam * a
    transition[:, 0, 1] = -gam * mom
    transition[:, 1, 0] = a
    transition[:, 1, 1] = mom
    noise = oracle.sigma2 / (trial.n * oracle.d) * np.outer((-gam, 1), (-gam, 1))

    second = np.zeros((oracle.d, 2, 2))  # raw second moments of (x, m): u u' + C
    second[:, 0, 0] = oracle.x0**2
    diagonals = np.empty((trial.T + 1, oracle.d, 2))
    for t in range(trial.T + 1):
        diagonals[t] = np.diagonal(second, axis1=1, axis2=2)
        second = transition @ second @ transition.transpose(0, 2, 1) + noise

    offset2 = (gam * mom / (1 - mom)) ** 2 * diagonals[:, :, 1].sum(axis=1)
    return MomentumMoments(diagonals[:, :, 0], offset2)


@dataclass(frozen=True)
class ExactMoments:
    """Expectations at t = 0 .. T, (T + 1,) each, with xbar the mean model.

    They are E|grad f(xbar)|^2 (also E|m|^2, since all f_i have one Hessian), E f(xbar) - f*,
    E|xbar - x*|^2 and (1/n) sum E|x_i - xbar|^2.
    """

    gradient2: Floats
    gap: Floats
    distance2: Floats
    perturbation: Floats
    read_gradient2: Floats | float = 0.0  # on a server, E|grad f(y)|^2 at the models read, (T,)

    def bounded_quantity(
        self, measure: Measure, values: Mapping[str, float] | None = None
    ) -> Floats:
        """Return the left side of a bound at T = 1, 2, .., (T,). A weighted mean needs `values`."""
        counts = np.arange(1, self.distance2.size)
        if measure is Measure.WEIGHTED_GAP:
            return running_weighted_mean(counts.astype(float), self.gap[:-1], values or {})
        if measure is Measure.GRADSQ_XY:
            return np.cumsum(self.gradient2[:-1] + self.read_gradient2) / counts
        by_quantity: dict[str, Floats] = {
            "LAST_GAP": self.gap[1:],
            "GRADSQ": np.cumsum(self.gradient2[:-1]) / counts,
            "GAP": np.cumsum(self.gap[:-1]) / counts,
            "DIST": self.distance2[1:],
        }
        return by_quantity[measure.quantity]


def has_exact_moments(trial: Trial) -> bool:
    """Whether exact moments are available for `trial.with_fault()`."""
    trial = trial.with_fault()
    is_plain = isinstance(trial.algorithm, Synchronous | Server | StaleViews)
    if trial.only_averages or not is_plain:
        return False

    w = period_matrices(trial.topology, trial.n)[0]
    linear = trial.topology not in TIME_VARYING and not (trial.warmup or trial.delay)
    linear = linear and (not trial.momentum or is_heavy_ball(trial))
    linear = linear and (trial.compressor == "identity" or _is_sync_stateless_randk(trial))

    if isinstance(trial.oracle(), LeastSquares):
        uniform = trial.H == 1 and trial.topology == "complete" and trial.staleness is None
        return linear and uniform and trial.noise == choices.INDEPENDENT
    return linear and isinstance(trial.oracle(), Quadratic) and bool(np.all(w == w.T))


def moments(trial: Trial) -> ExactMoments:
    """Return the exact moments of a trial whose recursion is linear, with a symmetric W."""
    trial = trial.with_fault()
    oracle = trial.oracle()
    if not has_exact_moments(trial):
        raise ValueError(f"no exact moments are available for {trial}")

    if isinstance(oracle, LeastSquares):
        exact = second_moments(oracle, trial.step_sizes(), trial.n)
        return ExactMoments(*exact, perturbation=np.zeros_like(exact.distance2))

    assert isinstance(oracle, Quadratic)
    if trial.staleness is not None:
        return _server_moments(trial, oracle)
    if _is_sync_stateless_randk(trial):
        squares = random_k_moments(trial, oracle)
        return _from_squares(squares, np.zeros(trial.T + 1), oracle)
    if trial.momentum:
        return _from_squares(*momentum_second_moments(trial, oracle), oracle)
    return _periodic_mixing_moments(trial, oracle)


def _periodic_mixing_moments(trial: Trial, oracle: Quadratic) -> ExactMoments:
    """Return the moments of BSP, local SGD or gossip, by coordinate and eigenvector of W."""
    n = trial.n
    a = oracle.a[:, None]
    step_sizes = trial.step_sizes()[:, None, None]

    # The noise, the start and the linear terms in the eigenbasis.
    spectrum, basis = _eigenbasis(mixing_matrix(trial.topology, n))
    noise = np.full(n, oracle.sigma2 / oracle.d)
    if trial.noise == "shared":
        noise = noise * n * (np.arange(n) == 0)
    start = np.outer(oracle.x0, basis.sum(axis=0))
    s = oracle.s.T @ basis

    # Each mode follows m <- rho m - after gam s and c <- rho^2 c + (after gam)^2 noise.
    mixed = np.where(np.arange(1, trial.T + 1)[:, None, None] % trial.H == 0, spectrum, 1.0)
    before, after = (mixed, 1.0) if trial.gossip == choices.MIX_THEN_STEP else (1.0, mixed)
    rho = after * (before - step_sizes * a)
    mean = affine_scan(start, rho, -after * step_sizes * s)
    squares = mean**2 + affine_scan(np.zeros_like(start), rho**2, (after * step_sizes) ** 2 * noise)

    # Mode 0 is the mean model, and the others make up the consensus distance.
    average = squares[:, :, 0] / n
    perturbation = squares[:, :, 1:].sum(axis=(1, 2)) / n
    return _from_squares(average, perturbation, oracle)


def _server_moments(trial: Trial, oracle: Quadratic) -> ExactMoments:
    """Moments of a server's model under the first seed's schedule, with E|x_t - y_t|^2."""
    arrivals = delayed.arrival_schedules(replace(trial, seeds=1))[0]
    squares, delay_error2 = delays.second_moments(arrivals.read, trial.step_sizes(), oracle)
    exact = _from_squares(squares, delay_error2.sum(axis=1), oracle)
    return replace(exact, read_gradient2=exact.gradient2[arrivals.read])


def _from_squares(squares: Floats, perturbation: Floats, oracle: Quadratic) -> ExactMoments:
    """Moments of one model from E x_t^2 by coordinate, (T + 1, d)."""
    gradient2 = squares @ oracle.a**2
    gap = squares @ oracle.a / 2
    return ExactMoments(gradient2, gap, squares.sum(axis=1), perturbation)


def _is_sync_stateless_randk(trial: Trial) -> bool:
    stateless = trial.compressor == "randk" and not trial.residual_weight
    synchronous = trial.topology == "complete" and trial.H == 1 and trial.staleness is None
    return stateless and synchronous and trial.noise == choices.INDEPENDENT


def _eigenbasis(w: Floats) -> tuple[Floats, Floats]:
    """Return eigenvalues (n,) and eigenvectors (n, n) of W, (1, .., 1) / sqrt(n) first."""
    values, vectors = np.linalg.eigh(w + 1 / len(w))  # J lifts the constant mode from 1 to 2
    return values[::-1] - (np.arange(len(w)) == 0), vectors[:, ::-1]
