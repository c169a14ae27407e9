"""Recorded runs, and the statistics needed to test each inequality of a proof on them.

v is the virtual iterate: the mean model less any updates still held in residuals or momentum. y_i
is the point at which the stochastic gradient g_i is evaluated, and m the mean of the exact
gradients at the y_i. With compression, c_i is the decompressed gradient and p_i the compressor's
input (g_i unless recorded). If a message covers several steps, c_i = g_i except at the last step,
which carries the whole compression error.
"""

from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from theory.testbed import Floats, Oracle


@dataclass(frozen=True)
class CompressionStats:
    """Arrays (S, T), where q_i = c_i - g_i is the compression error.

    `bias` (S,) is small only if q has zero mean for every input. An unknown x* counts as 0.
    """

    mean_error2: Floats  # |mean q|^2
    input2: Floats  # (1/n) sum |p_i|^2
    mean_input2: Floats  # |mean p|^2
    bias: Floats  # (1/n) sum_i (|sum_t q_i|^2 + |sum_t sign(p_i) q_i|^2) / (2 T)
    error2: Floats  # (1/n) sum |q_i|^2
    innovation2: Floats  # (1/n) sum |g_i - c_i|^2, with the previous c_i (initially 0)
    direction2: Floats  # |mean c|^2
    direction_error2: Floats  # |mean c - m|^2
    gradient_change2: Floats  # (1/n) sum |grad f_i(x_{t+1}) - grad f_i(x_t)|^2; 0 at the last t
    gradient_offset2: Floats  # (1/n) sum |grad f_i(x_t) - grad f_i(x*)|^2
    shift_error2: Floats  # (1/n) sum |h_i - grad f_i(x*)|^2, where h_i = g_i - p_i


def compression_stats(
    decompressed: Floats, g: Floats, exact: Floats, inputs: Floats, at_optimum: Floats
) -> CompressionStats:
    """Return the statistics of arrays (S, T, n, d); `at_optimum` (n, d) is grad f_i(x*)."""
    error = decompressed - g
    mean = decompressed.mean(axis=2)
    previous = np.concatenate((np.zeros_like(decompressed[:, :1]), decompressed[:, :-1]), axis=1)
    aligned = (np.sign(inputs) * error).sum(axis=1)

    return CompressionStats(
        mean_error2=sq_norm(error.mean(axis=2)),
        input2=sq_norm(inputs).mean(axis=-1),
        mean_input2=sq_norm(inputs.mean(axis=2)),
        bias=(sq_norm(error.sum(axis=1)) + sq_norm(aligned)).mean(axis=-1) / (2 * g.shape[1]),
        error2=sq_norm(error).mean(axis=-1),
        innovation2=sq_norm(g - previous).mean(axis=-1),
        direction2=sq_norm(mean),
        direction_error2=sq_norm(mean - exact.mean(axis=2)),
        gradient_change2=sq_norm(np.diff(exact, axis=1, append=exact[:, -1:])).mean(axis=-1),
        gradient_offset2=sq_norm(exact - at_optimum).mean(axis=-1),
        shift_error2=sq_norm(g - inputs - at_optimum).mean(axis=-1),
    )


TOLERANCE = 1e-12  # for identities in float64; float32 runs need about 1e-5
NO_MESSAGES = "this theorem needs the decompressed messages, which were not recorded"
# Names of checks in reports; `theory.verify.stages` states all checks.
UPDATE_CHECK = "identity"
COMPRESSION_BIAS_CHECK = "faithful"
DISTANCE_CHECK = "reach"
FIXED_POINT_CHECK = "end"


@dataclass(frozen=True)
class Trajectory:
    """S runs of T steps of n workers; arrays are (S, T, n, d) unless stated.

    `view_mismatches` (S,) is the most steps t at which one update is in only one of y_t and v_t.
    `inputs` is 0 at steps without a message, and None if the gradients themselves are compressed.
    """

    query_points: Floats
    gradients: Floats  # stochastic
    virtual_iterates: Floats  # (S, T + 1, d)
    residuals: Floats | None = None  # of error feedback, (S, T + 1, n, d)
    decompressed: Floats | None = None  # the gradients as received, if there is no error feedback
    delays: NDArray[np.int64] | None = None  # y_t = v_{t - delays_t} if asynchronous, (S, T)
    view_mismatches: NDArray[np.int64] | None = None
    inputs: Floats | None = None  # the compressor's inputs, divided by the step size
    weights: Floats | None = None  # of the gradients in v, (T,), if they are not all 1


@dataclass(frozen=True)
class RunStats:
    """Measured quantities, (S, T) unless stated; None where the run did not record enough."""

    noise2: Floats  # |mean g - m|^2
    gradient2: Floats  # |grad f(v)|^2
    mean_gradient2: Floats  # |m|^2
    gradient_error2: Floats  # |grad f(v) - m|^2
    perturbation: Floats  # (1/n) sum |y_i - v|^2
    second_moment: Floats  # (1/n) sum |g_i|^2
    gradient_l1: Floats  # |grad f(v)|_1
    alignment: Floats  # <grad f(v_t), v_t - v_{t+1}> / gam_t; 0 where gam_t = 0
    summed_noise2: Floats  # (1/n) sum_i |sum_t noise_i|^2 / T, (S,); small only if uncorrelated
    loss: Floats  # f(v) - f*, (S, T + 1)
    loss_at_x: Floats  # f - f* at the mean of the y_i
    known_distance2: Floats | None  # |v - x*|^2, (S, T + 1)
    residual2: Floats | None  # (1/n) sum |e_i|^2 of the residuals, (S, T + 1)
    input2: Floats | None  # (1/n) sum |gam p_i|^2
    messages: CompressionStats | None
    delays: NDArray[np.int64] | None
    view_mismatches: NDArray[np.int64] | None
    tolerance: float = TOLERANCE

    @property
    def distance2(self) -> Floats:
        """|v - x*|^2, (S, T + 1)."""
        if self.known_distance2 is None:
            raise ValueError(
                "this theorem needs the minimiser x*, which is unknown for this problem"
            )
        return self.known_distance2

    @property
    def decrease(self) -> Floats:
        """f(v_0) - f(v_T), (S,)."""
        return self.loss[:, 0] - self.loss[:, -1]

    def distance_step(self, factor: Floats | float = 1) -> Floats:
        """Return |v - x*|^2 after each step, less `factor` times its value before."""
        return self.distance2[:, 1:] - factor * self.distance2[:, :-1]

    @property
    def compression(self) -> CompressionStats:
        """The compression statistics."""
        if self.messages is None:
            raise ValueError(NO_MESSAGES)
        return self.messages


def measure(
    run: Trajectory, step_sizes: Floats, oracle: Oracle, tolerance: float = TOLERANCE
) -> RunStats:
    """Compute the statistics that the checks need; rounding errors count as 0."""
    y = run.query_points
    g = run.gradients
    v = run.virtual_iterates
    before = v[:, :-1]
    exact = oracle.gradients(y)
    gradient = oracle.gradient(before)
    m = exact.mean(axis=2)

    summed_noise2 = sq_norm((g - exact).sum(axis=1)).mean(axis=-1) / g.shape[1]
    distance2 = sq_norm(y - before[:, :, None]).mean(axis=-1)
    progress = -(gradient * np.diff(v, axis=1)).sum(axis=-1)
    residual2 = input2 = None
    if run.residuals is not None and run.inputs is not None:
        residual2 = sq_norm(run.residuals).mean(axis=-1)
        input2 = sq_norm(step_sizes[:, None, None] * run.inputs).mean(axis=-1)

    return RunStats(
        noise2=zero_if_rounding(sq_norm(g.mean(axis=2) - m), sq_norm(g), tolerance),
        gradient2=sq_norm(gradient),
        mean_gradient2=sq_norm(m),
        gradient_error2=zero_if_rounding(sq_norm(gradient - m), sq_norm(gradient), tolerance),
        summed_noise2=zero_if_rounding(summed_noise2, sq_norm(g), tolerance),
        perturbation=zero_if_rounding(distance2, sq_norm(v), tolerance),
        second_moment=sq_norm(g).mean(axis=-1),
        gradient_l1=np.abs(gradient).sum(axis=-1),
        alignment=np.divide(progress, step_sizes, np.zeros_like(progress), where=step_sizes > 0),
        loss=oracle.value(v) - oracle.f_star,
        loss_at_x=oracle.value(y.mean(axis=2)) - oracle.f_star,
        known_distance2=None if oracle.optimum is None else sq_norm(v - oracle.optimum),
        residual2=residual2,
        input2=input2,
        messages=_message_statistics(run, exact, oracle),
        delays=run.delays,
        view_mismatches=run.view_mismatches,
        tolerance=tolerance,
    )


def _message_statistics(run: Trajectory, exact: Floats, oracle: Oracle) -> CompressionStats | None:
    if run.decompressed is None:
        return None
    optimum = np.zeros(exact.shape[-1]) if oracle.optimum is None else oracle.optimum
    at_optimum = oracle.gradients(np.broadcast_to(optimum, exact.shape[2:]))
    inputs = run.gradients if run.inputs is None else run.inputs
    return compression_stats(run.decompressed, run.gradients, exact, inputs, at_optimum)


def sq_norm(x: Floats) -> Floats:
    """Return |x|^2 over the last axis."""
    norm2: Floats = np.einsum("...j,...j->...", x, x)
    return norm2


def zero_if_rounding(small: Floats, large: Floats, tolerance: float) -> Floats:
    """Return `small`, or zeros if it is rounding error relative to the squared norms `large`."""
    return np.zeros_like(small) if small.max() <= tolerance**2 * large.max() else small


@dataclass(frozen=True)
class CheckResult:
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
