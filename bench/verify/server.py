"""Parameter-server trials: n workers and one server that applies one gradient per step.

The server scales each push by 1/n, so runs use n times the trial's step size. T steps correspond to
T/n rounds per worker. The server takes the pushes in an order that
`theory.testbed.recursions.events` draws from the seed, so no verdict depends on timing. When it
replies is still its own decision, and `wrong_pushes` compares that with the model.

In SSP regret trials the step size decays with a gradient's index t = round n + worker, regardless
of when it arrives. Workers therefore push gam_t g_t, which the server applies unscaled.

Gradients g are taken at the points y. x is the server's model, v the virtual iterate of the proofs,
and e the residual of error feedback. Shapes are given for S seeds and d parameters.

A *trial* is a setting in which a theorem is tested. A *push* is a worker's message to the server,
its *clock* is that worker's round, and a *view* is the model at which its gradient was taken.
"""

from collections.abc import Sequence
from dataclasses import replace
from math import isfinite
from typing import Any, NamedTuple

import numpy as np

from bench.harness.jobs import Outcome, event_column, stack_traces
from bench.harness.wrappers import ScaledGradient
from bench.verify import components
from mpiddl.architecture.parameter_server import ParameterServer
from mpiddl.arrays import Array
from mpiddl.errors import ConfigurationError
from mpiddl.optim import Optimizers
from mpiddl.optim.sgd import SGD
from mpiddl.problems import Problem
from mpiddl.schedule.whole import Whole
from mpiddl.synchronization.asp import ASP
from mpiddl.synchronization.ssp import SSP
from mpiddl.train import Run
from mpiddl.variant import Variant
from theory.testbed import algorithms
from theory.testbed.measured import Trajectory
from theory.testbed.recursions.events import Arrivals, seeded_arrivals
from theory.testbed.recursions.views import max_mismatches
from theory.testbed.trial import Trial

TRACED = "query_points", "gradients"  # y and g in a worker's trace
TIME_UNIT = 5e-4  # seconds per unit of gradient computation time, for runs without a forced order


def build(trial: Trial, problem: Problem) -> Run:
    """Return the run of a trial whose T counts the gradients of all workers."""
    staleness, seed = trial.staleness, problem.seed
    if not staleness:
        raise ConfigurationError(
            "ssp:0 averages a whole round, but a server trial applies one gradient per step: give "
            "the trial a staleness of at least 1"
        )
    if trial.T % trial.n:
        raise ConfigurationError(
            f"{trial.T} steps cannot be divided evenly among {trial.n} workers"
        )

    sync = SSP(int(staleness)) if isfinite(staleness) else ASP()
    rounds = trial.T // trial.n
    optimizer = SGD(trial.n * trial.lr)
    if components.sends_updates(trial):
        optimizers = Optimizers(inner=optimizer, outer=SGD(1))
    else:
        optimizers = Optimizers(inner=None, outer=optimizer)
    channel = components.channel(trial, problem.layout.size)
    variant = Variant(sync, ParameterServer(servers=1), channel, Whole(), optimizers)

    # The key of a replay order is (bucket, server).
    order = seeded_arrivals(trial.n, trial.T, staleness, trial.speeds, seed, rounds).worker.tolist()
    return Run(variant, problem, rounds, eval_every=rounds, replay_order={(0, 0): order})


def build_rounds(trial: Trial, problem: Problem) -> Run:
    """Return the run of a trial whose T counts the gradients of one worker."""
    return build(replace(trial, T=trial.n * trial.T, lr=trial.lr / trial.n), problem)


def build_views(trial: Trial, problem: Problem) -> Run:
    """Return the run of a trial with stale views."""
    return build(replace(trial, lr=1.0), SqrtSchedule(problem, trial.step_sizes(), trial.n))


def arrivals(trial: Trial, seed: int) -> Arrivals | None:
    """Return the pushes that the model predicts, or None if the trial has no stale server."""
    if trial.staleness is None or not trial.algorithm.has_server:
        return None
    rounds = trial.T // trial.n if trial.algorithm.takes_turns else trial.T
    return seeded_arrivals(trial.n, trial.n * rounds, trial.staleness, trial.speeds, seed, rounds)


def wrong_pushes(expected: Arrivals, outcome: Outcome) -> int:
    """Return how many logged pushes have another worker or delay than `expected`."""
    worker, delay = (event_column(outcome, column) for column in ("worker", "delay"))
    if worker.size != expected.worker.size:
        return expected.worker.size
    return int(np.count_nonzero((worker != expected.worker) | (delay != expected.delays)))


class ServerTrajectory(NamedTuple):
    """What was recorded, in the server's arrival order. An axis of length 1 is the one worker's."""

    y: Array  # (S, T, 1, d)
    g: Array  # (S, T, 1, d)
    decoded: Array  # the decompressed messages, (S, T, 1, d)
    e: Array  # of all workers combined, (S, T + 1, 1, d)
    x: Array  # (S, T + 1, d)
    delays: Array  # (S, T)


def trajectory(trial: Trial, outcomes: Sequence[Outcome]) -> Trajectory:
    """Return the runs of a server that applies one gradient per step."""
    by_field = zip(*map(_in_arrival_order, outcomes), strict=True)
    pushes = ServerTrajectory._make(map(np.stack, by_field))
    if components.sends_updates(trial):
        v = pushes.x - pushes.e[:, :, 0]
        return Trajectory(pushes.y, pushes.g, v, pushes.e, delays=pushes.delays)
    return Trajectory(
        pushes.y, pushes.g, pushes.x, decompressed=pushes.decoded, delays=pushes.delays
    )


def _in_arrival_order(run: Outcome) -> ServerTrajectory:
    """Return one run's arrays, without the axis of the seeds."""
    *workers, server = run.traces
    worker, clock, delay = (event_column(run, column) for column in ("worker", "clock", "delay"))

    # These are by worker and round, so [worker, clock] puts them in the order of the pushes.
    y = np.stack([trace.query_points for trace in workers])
    g = np.stack([trace.gradients for trace in workers])
    decoded = np.stack(
        [trace.gradients if trace.decompressed is None else trace.decompressed for trace in workers]
    )
    assert server.server_models is not None
    x = np.vstack((y[0, :1], server.server_models))

    # Each push changes one worker's residual. Adding up the changes gives the sum over workers.
    residual_changes = [
        np.zeros_like(y[0]) if trace.residuals is None else np.diff(trace.residuals, axis=0)
        for trace in workers
    ]
    total_residual = np.cumsum(np.stack(residual_changes)[worker, clock], axis=0)
    e = np.vstack((0 * x[:1], total_residual)) / len(workers)  # the server scales each push by 1/n

    return ServerTrajectory(
        y=y[worker, clock][:, None],
        g=g[worker, clock][:, None],
        decoded=decoded[worker, clock][:, None],
        e=e[:, None],
        x=x,
        delays=delay,
    )


def round_trajectory(trial: Trial, outcomes: Sequence[Outcome]) -> Trajectory:
    """Return y, g (S, T, n, d) and v (S, T + 1, d) of SSP by rounds, or of EASGD."""
    runs = [_round_trajectory(trial, outcome) for outcome in outcomes]
    y, g, v = map(np.stack, zip(*runs, strict=True))
    return Trajectory(y, g, v)


def _round_trajectory(trial: Trial, run: Outcome) -> tuple[Array, Array, Array]:
    *workers, server = run.traces
    y = np.stack([trace.query_points for trace in workers], axis=1)
    g = np.stack([trace.gradients for trace in workers], axis=1)
    x0 = y[0, 0]
    assert server.server_models is not None
    if isinstance(trial.algorithm, algorithms.SSPRounds):
        # The server holds v only at the end, when every gradient has arrived.
        v = x0 - trial.lr * np.cumsum(g.mean(axis=1), axis=0)
        return y, g, np.vstack((x0, v[:-1], server.server_models[-1]))

    # In EASGD, v is the mean of the n workers' models and the centre.
    centres = np.vstack((x0, server.server_models))[np.arange(trial.T + 1) // trial.H]
    totals = np.vstack((y.sum(axis=1), sum(trace.final_model for trace in workers)))
    return y, g, (totals + centres) / (trial.n + 1)


class SqrtSchedule(ScaledGradient):
    """A problem whose gradient number t = step n + worker is multiplied by `step_sizes[t]`."""

    def __init__(self, inner: Problem, step_sizes: Array, workers: int) -> None:
        super().__init__(inner)
        self.step_sizes = step_sizes.reshape(-1, workers)

    def batch(self, worker: int, step: int) -> Any:
        """Return the inner batch and the step size of this gradient."""
        return self.inner.batch(worker, step), self.step_sizes[step, worker]


def view_trajectory(trial: Trial, outcomes: Sequence[Outcome]) -> Trajectory:
    """Return y, g (S, T, 1, d), v (S, T + 1, d) in the fixed order, and the mismatches (S,).

    v applies the updates in the order of t. A mismatch is the largest number of steps for which
    one update is in y or in v, but not in both.
    """
    step_sizes = trial.step_sizes()[:, None]
    y, updates = (stack_traces(outcomes, name, slice(trial.n)) for name in TRACED)
    shape = (len(outcomes), trial.T, -1)
    y = y.reshape(shape)
    updates = updates.reshape(shape)

    # v_t = x_0 - (the sum of the updates before t)
    x0 = y[:, :1]
    v = np.concatenate((x0, x0 - np.cumsum(updates, axis=1)), axis=1)
    mismatches = np.array([max_mismatches(_visible_updates(trial, run)) for run in outcomes])
    g = updates / step_sizes
    return Trajectory(y[:, :, None], g[:, :, None], v, view_mismatches=mismatches)


def _visible_updates(trial: Trial, run: Outcome) -> Array:
    """Return how many updates of each worker every view includes, (T, n)."""
    worker, clock, delay = (event_column(run, column) for column in ("worker", "clock", "delay"))

    # before[k] counts each worker's pushes among the first k. Push k read the model at k - delay.
    pushed = np.cumsum(np.eye(trial.n, dtype=np.int64)[worker], axis=0)
    before = np.vstack((np.zeros((1, trial.n), dtype=np.int64), pushed))
    seen = np.empty_like(pushed)
    seen[clock * trial.n + worker] = before[np.arange(worker.size) - delay]
    return seen
