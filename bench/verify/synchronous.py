"""Trials whose workers step together: their library runs, and the recorded trajectories.

Gradients g are taken at the points y; v is the virtual iterate and e the residual. Shapes are
given for S seeds of T steps, with n workers and d parameters.
"""

from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from bench.harness.jobs import Outcome, stack_traces
from bench.verify import components, decentralized
from mpiddl.architecture import Architecture
from mpiddl.architecture.allreduce import AllReduce
from mpiddl.architecture.easgd import ElasticAveraging
from mpiddl.architecture.parameter_server import ParameterServer
from mpiddl.architecture.tracking import Tracking
from mpiddl.arrays import Array
from mpiddl.optim import Optimizers
from mpiddl.optim.rates import Rate, decreasing_rate
from mpiddl.optim.sgd import SGD
from mpiddl.problems import Problem
from mpiddl.schedule.whole import Whole
from mpiddl.synchronization import Synchronization
from mpiddl.synchronization.bsp import BSP
from mpiddl.synchronization.local import Local
from mpiddl.synchronization.post_local import PostLocal
from mpiddl.synchronization.ssp import SSP
from mpiddl.train import Run
from mpiddl.variant import Variant
from theory.testbed import algorithms
from theory.testbed.measured import Trajectory
from theory.testbed.trial import Trial


def build(trial: Trial, objective: Problem) -> Run:
    """Return the run of a trial without an arrival order."""
    rate = 1.0 if trial.only_averages else _rate(trial, objective)
    optimizer = components.optimizer(trial, rate)
    channel = components.channel(trial, objective.layout.size)
    architecture = _architecture(trial, objective.layout.size)

    # The optimizer acts either on the mean gradient, or on each worker before models are averaged.
    averages_gradients = isinstance(architecture, AllReduce | Tracking) and trial.H == 1
    averages_gradients = averages_gradients and not components.sends_updates(trial)
    if averages_gradients:
        optimizers = Optimizers(inner=None, outer=optimizer)
    else:
        optimizers = Optimizers(inner=optimizer, outer=SGD(1))

    rounds = trial.warmup + (trial.T - trial.warmup) // trial.H
    rounds += trial.delay + 1 if trial.delay else 0  # until a gradient is evaluated at v_T
    variant = Variant(_synchronization(trial), architecture, channel, Whole(), optimizers)
    return Run(variant, objective, rounds, eval_every=rounds)


def _architecture(trial: Trial, d: int) -> Architecture:
    match trial.algorithm:
        case algorithms.DoubleSqueeze(server_k):
            replies = components.compressor(replace(trial, k=server_k), d)
            return ParameterServer(servers=1, down=f"diff+{replies}")
        case algorithms.ElasticAveraging(moving_rate):
            return ElasticAveraging(servers=1, beta=moving_rate)
    return decentralized.architecture(trial)


def _synchronization(trial: Trial) -> Synchronization:
    if trial.delay:
        return SSP(trial.delay)
    if trial.warmup:
        return PostLocal(trial.H, after=trial.warmup)
    return BSP() if trial.H == 1 else Local(trial.H)


def _rate(trial: Trial, objective: Problem) -> float | Rate:
    if trial.step_offset is None:
        return trial.lr
    return decreasing_rate(objective.constants.mu or 0.0, trial.step_offset)


def trajectory(trial: Trial, outcomes: Sequence[Outcome]) -> Trajectory:
    """Return the runs of a trial without a server.

    The virtual iterate is the mean model (weighted, in push-sum) minus the mean residual, plus the
    pending momentum updates. With delayed averaging, gradients are evaluated at the model from
    `delay` steps earlier.
    """
    last = -1 - trial.delay if trial.delay else None
    y, g = decentralized.points_and_gradients(trial, outcomes)
    final_models = np.stack([[trace.final_model for trace in run.traces] for run in outcomes])
    models = np.concatenate((y, final_models[:, None]), axis=1)
    v = (models * decentralized.push_sum_weights(trial, y.shape[1])[:, :, None]).mean(axis=2)
    if trial.compressor != "identity":
        return _compressed_trajectory(trial, outcomes, y, g, v)
    if isinstance(trial.algorithm, algorithms.MeanGradient):
        return Trajectory(y, g, v, decompressed=g, inputs=g)

    if trial.momentum:
        # v_t = xbar_t + beta / (1 - beta) (xbar_t - xbar_{t-1})
        v[:, 1:] += trial.momentum / (1 - trial.momentum) * np.diff(v, axis=1)
    v = v[:, trial.delay :][:, : trial.T + 1]
    return Trajectory(y[:, :last], g[:, :last], v)


def trajectory_with_replies(trial: Trial, outcomes: Sequence[Outcome]) -> Trajectory:
    """Return runs with compressed replies. v is the server's own model less the mean residual."""
    workers = [replace(outcome, traces=outcome.traces[: trial.n]) for outcome in outcomes]
    y, g = decentralized.points_and_gradients(trial, workers)
    after_steps = np.array([outcome.traces[-1].server_models for outcome in outcomes])
    models = np.concatenate((y[:, :1, 0], after_steps), axis=1)
    return _compressed_trajectory(trial, workers, y, g, models)


def _compressed_trajectory(
    trial: Trial, outcomes: Sequence[Outcome], y: Array, g: Array, v: Array
) -> Trajectory:
    """Add what was compressed, and its residual or decoded value; `v` is the mean model."""
    last = slice(trial.H - 1, None, trial.H)  # steps that end with a message
    inputs = _round_sums(g, trial.H)
    compression_error = np.zeros_like(g)

    # Error feedback compresses the round's gradients plus e / lr, and v is xbar - mean e.
    if components.sends_updates(trial):
        e = stack_traces(outcomes, "residuals")
        inputs[:, last] += trial.residual_weight * e[:, :-1] / trial.lr
        e = e[:, np.arange(trial.T + 1) // trial.H]  # the residual is constant within a round
        return Trajectory(y, g, v - e.mean(axis=2), e, inputs=inputs)

    decoded = stack_traces(outcomes, "decompressed")
    if trial.H == 1:
        inputs = components.innovations(trial, g, decoded)
        return Trajectory(y, g, v, decompressed=decoded, inputs=inputs)

    # With local steps, the error of a message is attributed to the round's last gradient.
    compression_error[:, last] = decoded / trial.lr - inputs[:, last]
    return Trajectory(y, g, v, decompressed=g + compression_error, inputs=inputs)


def _round_sums(g: Array, period: int) -> Array:
    """Return the sum of the gradients of each round at its last step, 0 elsewhere, (S, T, n, d)."""
    seeds, steps, *rest = g.shape
    sums = np.zeros_like(g)
    sums[:, period - 1 :: period] = g.reshape(seeds, steps // period, period, *rest).sum(axis=2)
    return sums
