"""Conversion of trials to mpiddl runs, and of the recorded runs to trajectories.

Negative controls inject actual faults, such as shared noise, a W that is not doubly stochastic, or
a lost residual.

Gradients g are taken at the points y; v is the virtual iterate and e the residual. Shapes are
given for S seeds of T steps, with n workers and d parameters.
"""

from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from bench.harness.jobs import Outcome, stack_traces
from bench.harness.wrappers import FrozenNoise, PureAveraging, SharedNoise
from bench.verify import components, decentralized, pairwise, server, stale_gossip
from bench.verify.caching import with_cached_noise
from bench.verify.server import view_trajectories
from bench.verify.spec import TrialSpec
from mpiddl.architecture.allreduce import AllReduce
from mpiddl.architecture.parameter_server import ParameterServer
from mpiddl.architecture.tracking import Tracking
from mpiddl.arrays import Array
from mpiddl.optim import Optimizers
from mpiddl.optim.rates import Rate, decreasing_rate
from mpiddl.optim.sgd import SGD
from mpiddl.problems import Problem, problem
from mpiddl.schedule.whole import Whole
from mpiddl.synchronization import Synchronization
from mpiddl.synchronization.bsp import BSP
from mpiddl.synchronization.local import Local
from mpiddl.synchronization.post_local import PostLocal
from mpiddl.synchronization.ssp import SSP
from mpiddl.train import Run
from mpiddl.variant import Variant
from theory.common import choices
from theory.testbed.measured import Trajectory
from theory.testbed.stale_gossip import gossip_weights


def build(spec: TrialSpec, seed: int) -> Run:
    """Return the run for a trial and seed. The result is identical on all ranks."""
    pure_averaging = spec.initialization == choices.DISTINCT_STARTS
    options = {**spec.options, "radius": 0.0} if pure_averaging else spec.options
    objective = with_cached_noise(problem(spec.problem, spec.n, seed, **options))
    if pure_averaging:
        objective = PureAveraging(objective)
    elif spec.noise == "shared":
        objective = SharedNoise(objective)
    elif spec.noise == "frozen":
        # The recursion of a server has a single stream of noise.
        objective = FrozenNoise(objective if spec.staleness is None else SharedNoise(objective))
    elif spec.noise == "skewed":
        objective = components.SkewedNoise(objective)

    # Asynchronous trials have builders of their own.
    if spec.sqrt_schedule is not None:
        objective = server.SqrtSchedule(objective, spec.sqrt_schedule, spec.n)
        spec = replace(spec, lr=1.0)
    if spec.staleness is not None and spec.gossip == choices.STALE_GOSSIP:
        return stale_gossip.build(spec, objective, spec.staleness)
    if spec.staleness is not None:
        return server.build(spec, objective, spec.staleness, seed)
    if spec.ssp_staleness is not None:  # T counts the gradients of one worker
        per_gradient = replace(spec, T=spec.n * spec.T, lr=spec.lr / spec.n)
        return server.build(per_gradient, objective, spec.ssp_staleness, seed)
    if spec.gossip == choices.PAIRWISE:
        return pairwise.build(spec, objective)

    rate = 1.0 if pure_averaging else _rate(spec, objective)
    optimizer = components.optimizer(spec, rate)
    architecture = decentralized.architecture(spec, seed)
    channel = components.channel(spec, objective.layout.size)
    if spec.server_k:
        replies = components.compressor(replace(spec, k=spec.server_k), objective.layout.size)
        architecture = ParameterServer(servers=1, down=f"diff+{replies}")

    # The optimizer acts either on the mean gradient, or on each worker before models are averaged.
    averages_gradients = isinstance(architecture, AllReduce | Tracking) and spec.H == 1
    averages_gradients = averages_gradients and not components.sends_updates(spec)
    if averages_gradients:
        optimizers = Optimizers(inner=None, outer=optimizer)
    else:
        optimizers = Optimizers(inner=optimizer, outer=SGD(1))

    rounds = spec.warmup + (spec.T - spec.warmup) // spec.H
    rounds += spec.delay + 1 if spec.delay else 0  # until a gradient is evaluated at v_T
    variant = Variant(_synchronization(spec), architecture, channel, Whole(), optimizers)
    return Run(variant, objective, rounds, eval_every=rounds)


def _synchronization(spec: TrialSpec) -> Synchronization:
    if spec.delay:
        return SSP(spec.delay)
    if spec.warmup:
        return PostLocal(spec.H, after=spec.warmup)
    return BSP() if spec.H == 1 else Local(spec.H)


def _rate(spec: TrialSpec, objective: Problem) -> float | Rate:
    if spec.step_offset is None:
        return spec.lr
    return decreasing_rate(objective.constants.mu or 0.0, spec.step_offset)


def to_trajectory(spec: TrialSpec, outcomes: Sequence[Outcome]) -> Trajectory:
    """Return iterates, gradients, virtual iterate and residuals of runs with different seeds.

    The virtual iterate is the mean model (weighted, in push-sum) minus the mean residual, plus the
    pending momentum updates. With delayed averaging, gradients are evaluated at the model from
    `delay` steps earlier.
    """
    if spec.sqrt_schedule is not None:
        y, g, v, mismatches = view_trajectories(spec, outcomes)
        return Trajectory(y, g, v, view_mismatches=mismatches)
    if spec.gossip == choices.STALE_GOSSIP:
        order = gossip_weights(spec.topology, spec.n, spec.T // spec.n, spec.staleness)
        if spec.unit_mean_weights:
            order = order.with_unit_mean()
        return stale_gossip.weighted_trajectory(order, spec.lr, outcomes)
    if spec.staleness is not None:
        pushes = server.trajectories(outcomes)
        if components.sends_updates(spec):
            v = pushes.x - pushes.e[:, :, 0]
            return Trajectory(pushes.y, pushes.g, v, pushes.e, delays=pushes.delays)
        return Trajectory(
            pushes.y, pushes.g, pushes.x, decompressed=pushes.decoded, delays=pushes.delays
        )
    if spec.ssp_staleness is not None or spec.moving_rate:
        return Trajectory(*server.round_trajectories(spec, outcomes))
    if spec.server_k:
        return _trajectory_with_replies(spec, outcomes)
    if spec.gossip == choices.PAIRWISE:
        return Trajectory(*pairwise.trajectories(spec, outcomes))
    if decentralized.compresses_models(spec):
        return Trajectory(**decentralized.trajectories(spec, outcomes)._asdict())

    # All other trials are synchronous, and v starts as the workers' mean model.
    last = -1 - spec.delay if spec.delay else None
    y, g = decentralized.points_and_gradients(spec, outcomes)
    final_models = np.stack([[trace.final_model for trace in run.traces] for run in outcomes])
    models = np.concatenate((y, final_models[:, None]), axis=1)
    v = (models * decentralized.push_sum_weights(spec, y.shape[1])[:, :, None]).mean(axis=2)
    if spec.compressor != "identity":
        return _compressed_trajectory(spec, outcomes, y, g, v)
    if spec.optimizer != "sgd":
        return Trajectory(y, g, v, decompressed=g, inputs=g)

    if spec.momentum:
        # v_t = xbar_t + beta / (1 - beta) (xbar_t - xbar_{t-1})
        v[:, 1:] += spec.momentum / (1 - spec.momentum) * np.diff(v, axis=1)
    v = v[:, spec.delay :][:, : spec.T + 1]
    return Trajectory(y[:, :last], g[:, :last], v)


def _trajectory_with_replies(spec: TrialSpec, outcomes: Sequence[Outcome]) -> Trajectory:
    """Return runs with compressed replies. v is the server's own model less the mean residual."""
    workers = [replace(outcome, traces=outcome.traces[: spec.n]) for outcome in outcomes]
    y, g = decentralized.points_and_gradients(spec, workers)
    after_steps = np.array([outcome.traces[-1].server_models for outcome in outcomes])
    models = np.concatenate((y[:, :1, 0], after_steps), axis=1)
    return _compressed_trajectory(spec, workers, y, g, models)


def _compressed_trajectory(
    spec: TrialSpec, outcomes: Sequence[Outcome], y: Array, g: Array, v: Array
) -> Trajectory:
    """Add what was compressed, and its residual or decoded value; `v` is the mean model."""
    last = slice(spec.H - 1, None, spec.H)  # steps that end with a message
    inputs = _round_sums(g, spec.H)
    compression_error = np.zeros_like(g)

    # Error feedback compresses the round's gradients plus e / lr, and v is xbar - mean e.
    if components.sends_updates(spec):
        e = stack_traces(outcomes, "residuals")
        inputs[:, last] += spec.residual_weight * e[:, :-1] / spec.lr
        e = e[:, np.arange(spec.T + 1) // spec.H]  # the residual is constant within a round
        return Trajectory(y, g, v - e.mean(axis=2), e, inputs=inputs)

    decoded = stack_traces(outcomes, "decompressed")
    if spec.H == 1:
        inputs = components.innovations(spec, g, decoded)
        return Trajectory(y, g, v, decompressed=decoded, inputs=inputs)

    # With local steps, the error of a message is attributed to the round's last gradient.
    compression_error[:, last] = decoded / spec.lr - inputs[:, last]
    return Trajectory(y, g, v, decompressed=g + compression_error, inputs=inputs)


def _round_sums(g: Array, period: int) -> Array:
    """Return the sum of the gradients of each round at its last step, 0 elsewhere, (S, T, n, d)."""
    seeds, steps, *rest = g.shape
    sums = np.zeros_like(g)
    sums[:, period - 1 :: period] = g.reshape(seeds, steps // period, period, *rest).sum(axis=2)
    return sums
