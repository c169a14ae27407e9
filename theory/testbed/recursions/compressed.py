"""NumPy compressors and the recursions of compressed SGD without error feedback.

direct      c_i = C(g_i)                                          x <- x - gam mean c_i
difference  c_i = h_i + C(g_i - h_i), h_i <- h_i + a C(g_i - h_i) x <- x - gam mean c_i
            from h_i = 0, with a = 1 (EF21) or a = 1 / (1 + omega) (DIANA)

Two further update rules and a noise model serve the sign and clipping theorems:

signs    step along the signs; a zero counts as +1 at even t and as -1 at odd t
clipped  clip the direction to norm at most `clip`
skewed   zero-mean noise that is small and negative with probability 0.6, else large and positive
"""

from math import erfc, sqrt

import numpy as np
from numpy.typing import NDArray

from theory.common import choices
from theory.communication.basic_compressors import qsgd, random_k, scaled_sign, top_k_mask
from theory.testbed import Floats, Problem
from theory.testbed.algorithms import MeanGradient
from theory.testbed.measured import Trajectory
lazy from theory.testbed.trial import Trial

_SKEW_THRESHOLD = 0.25  # skewed noise is positive where standard normal noise exceeds this
_P_POSITIVE = erfc(_SKEW_THRESHOLD / sqrt(2)) / 2
SKEW_MAGNITUDE = sqrt(_P_POSITIVE / (1 - _P_POSITIVE))
"""Magnitude of the negative value of skewed noise, in standard deviations."""


def update_direction(
    optimizer: str, clip: float, mean: Floats, t: int | NDArray[np.int64]
) -> Floats:
    """Return the update direction at step `t` for the mean gradient `mean` (..., d)."""
    if optimizer == choices.SIGN_SGD:
        return np.where(mean == 0, 1.0 - 2 * (t % 2), np.sign(mean))
    if optimizer == "clipped":
        length = np.linalg.norm(mean, axis=-1, keepdims=True)
        clipped: Floats = mean * (clip / np.maximum(length, clip))
        return clipped
    return mean


def skew_noise(noise: Floats, size: float) -> Floats:
    """Map normal `noise` to skewed noise with the same standard deviation, `size`."""
    return np.where(noise > _SKEW_THRESHOLD * size, size / SKEW_MAGNITUDE, -SKEW_MAGNITUDE * size)


OVERSCALE = 2.5  # makes the amplified top-k non-contractive
RANDOM_COMPRESSORS = ("randk", "qsgd")
CONTRACTIONS = ("identity", "topk", "damped", choices.SCALED_SIGN)
_TOP_K = {"topk": 1.0, "damped": 0.8, choices.AMPLIFIED_TOP_K: OVERSCALE}


def compress(name: str, k: int, p: Floats, u: Floats | None = None) -> Floats:
    """Return C(p) of every row p (..., d).

    topk          the k largest magnitudes; damped and amplified top-k are 0.8 and 2.5 times that
    signs         scaled by the mean magnitude, or unscaled
    randk, qsgd   k entries scaled by d/k, and k levels; both need uniform draws u (..., d)
    """
    if name == "identity":
        return p
    if name == choices.UNSCALED_SIGN:
        return np.where(p < 0, -1.0, 1.0)
    if name == choices.SCALED_SIGN:
        return scaled_sign(p + 0.0)  # -0.0 counts as positive
    if name == "qsgd" and u is not None:
        return qsgd(p, k, np.where(p < 0, u, 1 - u))  # a small u rounds away from zero
    if name == "randk" and u is not None:
        return random_k(p, k, top_k_mask(u, k))
    if name not in _TOP_K:
        raise ValueError(f"unknown compressor {name!r}")
    largest = np.where(top_k_mask(p, k), p, 0.0)
    return largest if name == "topk" else _TOP_K[name] * largest


def compressor_draws(trial: Trial, d: int) -> Floats:
    """Return the uniform draws of all messages, (S, T, n, d); one for all workers if shared."""
    senders = 1 if trial.masks == "shared" else trial.n
    rows = [trial.draws.messages(seed, trial.T, senders, d) for seed in trial.seed_range]
    return np.broadcast_to(np.stack(rows), (trial.seeds, trial.T, trial.n, d))


def run(trial: Trial, oracle: Problem, xi: Floats) -> Trajectory:
    """Return the trajectories of all seeds, given the gradient noise xi (S, T, n, d)."""
    assert isinstance(trial.algorithm, MeanGradient)
    step_sizes = trial.step_sizes()
    u = compressor_draws(trial, oracle.d)
    queries, g, decoded, inputs = (np.empty(xi.shape) for _ in range(4))
    iterates = np.tile(oracle.x0, (trial.seeds, trial.T + 1, 1))
    shift = np.zeros(xi[:, 0].shape)

    for t in range(trial.T):
        queries[:, t] = iterates[:, t, None]
        g[:, t] = oracle.stochastic_grads(queries[:, t], xi[:, t])

        # c_i = h_i + C(g_i - h_i), where the shift h_i stays 0 in the direct method.
        inputs[:, t] = g[:, t] - shift
        correction = compress(trial.compressor, trial.k, inputs[:, t], u[:, t])
        decoded[:, t] = shift + correction
        shift = shift + trial.algorithm.shift_step_size * correction
        direction = update_direction(trial.optimizer, trial.clip, decoded[:, t].mean(axis=1), t)
        iterates[:, t + 1] = iterates[:, t] - step_sizes[t] * direction
    return Trajectory(queries, g, iterates, decompressed=decoded, inputs=inputs)
