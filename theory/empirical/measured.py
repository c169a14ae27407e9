"""Recorded runs, and the statistics needed to test each inequality (stage) of a proof on them.

v is the virtual sequence, y_i the point at which the stochastic gradient g_i is evaluated, and m
the mean of the exact gradients at the y_i. With compression, c_i is the decompressed gradient and
p_i the compressor's input (g_i unless recorded). If a message covers several steps, c_i = g_i
except at the last step, which carries the whole compression error.

The virtual sequence is the mean model less any updates still held in residuals or momentum.
"""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from theory.testbed import Floats, Oracle

__all__ = [
    "TOLERANCE",
    "Measured",
    "Messages",
    "Stage",
    "Trajectory",
    "measure",
    "messages",
    "square",
]


@dataclass(frozen=True)
class Messages:
    """Compression statistics of S runs, where q_i = c_i - g_i is the compression error.

    Parameters
    ----------
    mean_error2 : (S, T)
        |mean q|^2.
    input2, mean_input2 : (S, T)
        (1/n) sum |p_i|^2 and |mean p|^2.
    bias : (S,)
        (1/n) sum_i (|sum_t q_i|^2 + |sum_t sign(p_i) q_i|^2) / (2 T), signs entry by entry: small
        only if q has zero mean for every input.
    error2 : (S, T)
        (1/n) sum |q_i|^2.
    innovation2 : (S, T)
        (1/n) sum |g_i - c_i|^2, with c_i from the previous message (initially 0).
    direction2, direction_error2 : (S, T)
        |mean c|^2, the squared norm of the update direction, and |mean c - m|^2.
    gradient_change2 : (S, T)
        (1/n) sum |grad f_i(x_{t+1}) - grad f_i(x_t)|^2; 0 at the last t.
    gradient_offset2, reference_error2 : (S, T)
        (1/n) sum |grad f_i(x_t) - grad f_i(x*)|^2 and, with h_i = g_i - p_i the reference
        vector, (1/n) sum |h_i - grad f_i(x*)|^2. If x* is unknown it is taken as 0.
    """

    mean_error2: Floats
    input2: Floats
    mean_input2: Floats
    bias: Floats
    error2: Floats
    innovation2: Floats
    direction2: Floats
    direction_error2: Floats
    gradient_change2: Floats
    gradient_offset2: Floats
    reference_error2: Floats


def messages(
    decompressed: Floats, g: Floats, exact: Floats, inputs: Floats, at_optimum: Floats
) -> Messages:
    """Return the compression statistics of recorded runs.

    The decompressed gradients `decompressed`, stochastic gradients `g`, exact gradients `exact` and
    compressor inputs `inputs` are (S, T, n, d). `at_optimum` (n, d) holds the exact gradients at
    x*.
    """
    error, mean = decompressed - g, decompressed.mean(axis=2)
    before = np.concatenate((np.zeros_like(decompressed[:, :1]), decompressed[:, :-1]), axis=1)
    aligned = (np.sign(inputs) * error).sum(axis=1)
    return Messages(
        mean_error2=square(error.mean(axis=2)),
        input2=square(inputs).mean(axis=-1),
        mean_input2=square(inputs.mean(axis=2)),
        bias=(square(error.sum(axis=1)) + square(aligned)).mean(axis=-1) / (2 * g.shape[1]),
        error2=square(error).mean(axis=-1),
        innovation2=square(g - before).mean(axis=-1),
        direction2=square(mean),
        direction_error2=square(mean - exact.mean(axis=2)),
        gradient_change2=square(np.diff(exact, axis=1, append=exact[:, -1:])).mean(axis=-1),
        gradient_offset2=square(exact - at_optimum).mean(axis=-1),
        reference_error2=square(g - inputs - at_optimum).mean(axis=-1),
    )


TOLERANCE = 1e-12  # for identities in float64; float32 runs need about 1e-5


@dataclass(frozen=True)
class Trajectory:
    """S runs of T steps of n workers.

    Parameters
    ----------
    y : (S, T, n, d)
        The points at which the gradients were evaluated.
    g : (S, T, n, d)
        The stochastic gradients.
    v : (S, T + 1, d)
        The virtual sequence.
    e : (S, T + 1, n, d) or None
        The error-feedback residuals; None without error feedback.
    decompressed : (S, T, n, d) or None
        The gradients as reconstructed by the receivers. None without compression, or if
        there is error feedback.
    delays : int (S, T) or None
        The delay of each gradient, so that y_t = v_{t - delays_t}; None if the run is
        synchronous.
    misplaced : int (S,) or None
        The maximum number of steps t at which one update is in y_t or v_t but not both.
    inputs : (S, T, n, d) or None
        The compressor inputs divided by the step size; 0 at steps without a message.
        None if the inputs are the gradients.
    """

    y: Floats
    g: Floats
    v: Floats
    e: Floats | None = None
    decompressed: Floats | None = None
    delays: NDArray[np.int64] | None = None
    misplaced: NDArray[np.int64] | None = None
    inputs: Floats | None = None


@dataclass(frozen=True)
class Measured:
    """Measured quantities of S runs.

    Parameters
    ----------
    noise2, gradient2, mean_gradient2, gradient_error2, perturbation : (S, T)
        |mean g - m|^2, |grad f(v)|^2, |m|^2, |grad f(v) - m|^2, (1/n) sum |y_i - v|^2.
    second_moment : (S, T)
        (1/n) sum |g_i|^2.
    gradient_l1, alignment : (S, T)
        |grad f(v)|_1, and <grad f(v_t), v_t - v_{t+1}> divided by the step size.
    summed_noise2 : (S,)
        (1/n) sum_i |sum_t (g_i - grad f_i(y_i))|^2 / T: small only for uncorrelated noise.
    loss, loss_at_x : (S, T + 1), (S, T)
        f(v) - f*, and f - f* at the mean of the y_i.
    distance : (S, T + 1) or None
        |v - x*|^2; None if x* is unknown.
    residual2, input2 : (S, T + 1), (S, T), or None
        Mean squared norms of the residuals and compressor inputs; None if no residuals were
        recorded.
    messages : Messages or None
        Compression statistics; None if no messages were recorded.
    delays, misplaced : int (S, T) and (S,), or None
        As recorded.
    tolerance : float
        Relative tolerance for rounding error.
    """

    noise2: Floats
    gradient2: Floats
    mean_gradient2: Floats
    gradient_error2: Floats
    perturbation: Floats
    second_moment: Floats
    gradient_l1: Floats
    alignment: Floats
    summed_noise2: Floats
    loss: Floats
    loss_at_x: Floats
    distance: Floats | None
    residual2: Floats | None
    input2: Floats | None
    messages: Messages | None
    delays: NDArray[np.int64] | None
    misplaced: NDArray[np.int64] | None
    tolerance: float = TOLERANCE

    @property
    def distance2(self) -> Floats:
        """|v - x*|^2, (S, T + 1).

        Raises
        ------
        ValueError
            If x* is unknown.
        """
        if self.distance is None:
            raise ValueError(
                "this theorem needs the minimiser x*, which is unknown for this problem"
            )
        return self.distance

    @property
    def compression(self) -> Messages:
        """The compression statistics.

        Raises
        ------
        ValueError
            If no messages were recorded.
        """
        if self.messages is None:
            raise ValueError(
                "this theorem needs the decompressed messages, which were not recorded"
            )
        return self.messages


def measure(
    run: Trajectory, steps: Floats, oracle: Oracle, tolerance: float = TOLERANCE
) -> Measured:
    """Compute the quantities that the stages need, treating rounding error as zero.

    Parameters
    ----------
    run : Trajectory
        The recorded runs.
    steps : (T,)
        Claimed step sizes.
    oracle, tolerance : Oracle, float
        Exact values and gradients of the problem, and the relative rounding tolerance.
    """
    before, exact = run.v[:, :-1], oracle.gradients(run.y)
    gradient, m = oracle.gradient(before), exact.mean(axis=2)
    drift = square((run.g - exact).sum(axis=1)).mean(axis=-1) / run.g.shape[1]
    distance2 = square(run.y - before[:, :, None]).mean(axis=-1)
    residual2, input2 = _residual_norms(run, steps)
    return Measured(
        noise2=_zero_if_rounding(square(run.g.mean(axis=2) - m), square(run.g), tolerance),
        gradient2=square(gradient),
        mean_gradient2=square(m),
        gradient_error2=_zero_if_rounding(square(gradient - m), square(gradient), tolerance),
        summed_noise2=_zero_if_rounding(drift, square(run.g), tolerance),
        perturbation=_zero_if_rounding(distance2, square(run.v), tolerance),
        second_moment=square(run.g).mean(axis=-1),
        gradient_l1=np.abs(gradient).sum(axis=-1),
        alignment=_alignment(gradient, run.v, steps),
        loss=oracle.value(run.v) - oracle.f_star,
        loss_at_x=oracle.value(run.y.mean(axis=2)) - oracle.f_star,
        distance=None if oracle.optimum is None else square(run.v - oracle.optimum),
        residual2=residual2,
        input2=input2,
        messages=_message_statistics(run, exact, oracle),
        delays=run.delays,
        misplaced=run.misplaced,
        tolerance=tolerance,
    )


def _residual_norms(run: Trajectory, steps: Floats) -> tuple[Floats | None, Floats | None]:
    """Return the mean squared norms of residuals and compressor inputs, if both were recorded."""
    if run.e is None or run.inputs is None:
        return None, None
    inputs: Floats = steps[:, None, None] * run.inputs
    return square(run.e).mean(axis=-1), square(inputs).mean(axis=-1)


def _alignment(slope: Floats, v: Floats, steps: Floats) -> Floats:
    """Return <slope_t, v_t - v_{t+1}> / gam_t, (S, T); 0 where gam_t = 0."""
    progress = -(slope * np.diff(v, axis=1)).sum(axis=-1)
    alignment: Floats = np.divide(progress, steps, out=np.zeros_like(progress), where=steps > 0)
    return alignment


def _message_statistics(run: Trajectory, exact: Floats, oracle: Oracle) -> Messages | None:
    """Return the compression statistics, if messages were recorded."""
    if run.decompressed is None:
        return None
    optimum = np.zeros(exact.shape[-1]) if oracle.optimum is None else oracle.optimum
    at_optimum = oracle.gradients(np.broadcast_to(optimum, exact.shape[2:]))
    inputs = run.g if run.inputs is None else run.inputs
    return messages(run.decompressed, run.g, exact, inputs, at_optimum)


def square(x: Floats) -> Floats:
    """Return |x|^2 over the last axis."""
    norm2: Floats = np.einsum("...j,...j->...", x, x)
    return norm2


def _zero_if_rounding(small: Floats, large: Floats, tolerance: float) -> Floats:
    """Return `small`, or zeros if it is rounding error relative to the squared norms `large`."""
    return np.zeros_like(small) if small.max() <= tolerance**2 * large.max() else small


@dataclass(frozen=True)
class Stage:
    """One checked inequality: measured / bound, its confidence interval, and the allowed limit."""

    name: str
    ratio: float
    low: float
    high: float
    limit: float

    @property
    def ok(self) -> bool:
        """Whether the lower confidence limit is at most `limit`; False for NaN."""
        return bool(self.low <= self.limit)
