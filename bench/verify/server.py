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
from math import isfinite
from typing import Any, NamedTuple

import numpy as np

from bench.harness.jobs import Outcome, event_column, stack_traces
from bench.harness.wrappers import ScaledGradient
from bench.verify import components
from bench.verify.spec import TrialSpec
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
from theory.testbed.recursions.events import Arrivals, seeded_arrivals
from theory.testbed.recursions.views import max_mismatches

TRACED = "query_points", "gradients"  # y and g in a worker's trace
TIME_UNIT = 5e-4  # seconds per unit of gradient computation time, for runs without a forced order


def build(spec: TrialSpec, problem: Problem, staleness: float, seed: int) -> Run:
    """Return the run of a trial with a server."""
    if not staleness:
        raise ConfigurationError(
            "ssp:0 averages a whole round, but a server trial applies one gradient per step: give "
            "the trial a staleness of at least 1"
        )
    if spec.T % spec.n:
        raise ConfigurationError(f"{spec.T} steps cannot be divided evenly among {spec.n} workers")

    sync = SSP(int(staleness)) if isfinite(staleness) else ASP()
    rounds = spec.T // spec.n
    optimizer = SGD(spec.n * spec.lr)
    if components.sends_updates(spec):
        optimizers = Optimizers(inner=optimizer, outer=SGD(1))
    else:
        optimizers = Optimizers(inner=None, outer=optimizer)
    channel = components.channel(spec, problem.layout.size)
    variant = Variant(sync, ParameterServer(servers=1), channel, Whole(), optimizers)

    # The key of a replay order is (bucket, server).
    order = seeded_arrivals(spec.n, spec.T, staleness, spec.speeds, seed, rounds).worker.tolist()
    return Run(variant, problem, rounds, eval_every=rounds, replay_order={(0, 0): order})


def arrivals(spec: TrialSpec, seed: int) -> Arrivals | None:
    """Return the pushes that the model predicts, or None if the trial has no stale server."""
    if spec.staleness is not None and spec.ranks > spec.n:
        staleness = spec.staleness
        rounds = spec.T // spec.n
    elif spec.ssp_staleness is not None:
        staleness = spec.ssp_staleness
        rounds = spec.T
    else:
        return None
    return seeded_arrivals(spec.n, spec.n * rounds, staleness, spec.speeds, seed, rounds)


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


def trajectories(outcomes: Sequence[Outcome]) -> ServerTrajectory:
    """Return the recorded arrays of all seeds."""
    by_seed = [_in_arrival_order(run) for run in outcomes]
    by_field = zip(*by_seed, strict=True)
    return ServerTrajectory._make(np.stack(arrays) for arrays in by_field)


def _in_arrival_order(run: Outcome) -> ServerTrajectory:
    """Return one run's part of `trajectories`, without the axis of the seeds."""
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


def round_trajectories(spec: TrialSpec, outcomes: Sequence[Outcome]) -> tuple[Array, ...]:
    """Return y, g (S, T, n, d) and v (S, T + 1, d) of SSP by rounds, or of EASGD."""
    runs = [_round_trajectory(spec, outcome) for outcome in outcomes]
    return tuple(np.stack(arrays) for arrays in zip(*runs, strict=True))


def _round_trajectory(spec: TrialSpec, run: Outcome) -> tuple[Array, Array, Array]:
    *workers, server = run.traces
    y = np.stack([trace.query_points for trace in workers], axis=1)
    g = np.stack([trace.gradients for trace in workers], axis=1)
    x0 = y[0, 0]
    assert server.server_models is not None
    if not spec.moving_rate:  # the server holds v only at the end, when every gradient has arrived
        v = x0 - spec.lr * np.cumsum(g.mean(axis=1), axis=0)
        return y, g, np.vstack((x0, v[:-1], server.server_models[-1]))

    # In EASGD, v is the mean of the n workers' models and the centre.
    centres = np.vstack((x0, server.server_models))[np.arange(spec.T + 1) // spec.H]
    totals = np.vstack((y.sum(axis=1), sum(trace.final_model for trace in workers)))
    return y, g, (totals + centres) / (spec.n + 1)


class SqrtSchedule(ScaledGradient):
    """A problem whose gradients are multiplied by base_lr / sqrt(t + 1)."""

    def __init__(self, inner: Problem, base_lr: float, workers: int) -> None:
        super().__init__(inner)
        self.base_lr = base_lr
        self.num_workers = workers

    def batch(self, worker: int, step: int) -> Any:
        """Return the inner batch and the step size of this gradient."""
        t = step * self.num_workers + worker
        return self.inner.batch(worker, step), _step_size(self.base_lr, t)


def _step_size(base_lr: float, t: Any) -> Any:
    return base_lr / np.sqrt(t + 1)


def view_trajectories(
    spec: TrialSpec, outcomes: Sequence[Outcome]
) -> tuple[Array, Array, Array, Array]:
    """Return y, g (S, T, 1, d), v (S, T + 1, d) in the fixed order, and the mismatches (S,).

    v applies the updates in the order of t. A mismatch is the largest number of steps for which
    one update is in y or in v, but not in both.
    """
    assert spec.sqrt_schedule is not None
    step_sizes = _step_size(spec.sqrt_schedule, np.arange(spec.T))[:, None]
    y, updates = (stack_traces(outcomes, name, slice(spec.n)) for name in TRACED)
    shape = (len(outcomes), spec.T, -1)
    y = y.reshape(shape)
    updates = updates.reshape(shape)

    # v_t = x_0 - (the sum of the updates before t)
    x0 = y[:, :1]
    v = np.concatenate((x0, x0 - np.cumsum(updates, axis=1)), axis=1)
    mismatches = np.array([max_mismatches(_visible_updates(spec, run)) for run in outcomes])
    return y[:, :, None], (updates / step_sizes)[:, :, None], v, mismatches


def _visible_updates(spec: TrialSpec, run: Outcome) -> Array:
    """Return how many updates of each worker every view includes, (T, n)."""
    worker, clock, delay = (event_column(run, column) for column in ("worker", "clock", "delay"))

    # before[k] counts each worker's pushes among the first k. Push k read the model at k - delay.
    pushed = np.cumsum(np.eye(spec.n, dtype=np.int64)[worker], axis=0)
    before = np.vstack((np.zeros((1, spec.n), dtype=np.int64), pushed))
    seen = np.empty_like(pushed)
    seen[clock * spec.n + worker] = before[np.arange(worker.size) - delay]
    return seen
