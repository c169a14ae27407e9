"""SSP with stale views: each worker sees its own updates and a prefix of every other worker's.

Update t = c n + p is worker p's update number c (its clock) and equals -gam_t g_t(y_t). The view
y_t includes the first `visible[t, q]` updates of each worker q. The reference model x_t includes
all updates before t, that is, the first c + (q < p) of each q.
"""

from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from theory.common import choices
from theory.testbed import Problem
from theory.testbed.measured import Trajectory
from theory.testbed.recursions.events import Ints, seeded_arrivals
lazy from theory.testbed.trial import Trial


class Views(NamedTuple):
    """A valid execution order (T,), and the updates per worker in each view (T, n)."""

    order: Ints
    visible: Ints


def server_views(n: int, clocks: int, staleness: float, speeds: str, seed: int) -> Views:
    """Return the views read from a server that applies `clocks` updates per worker on arrival."""
    arrivals = seeded_arrivals(n, n * clocks, staleness, speeds, seed, clocks)
    pushed = np.cumsum(np.eye(n, dtype=np.int64)[arrivals.worker], axis=0)
    before = np.vstack((np.zeros((1, n), dtype=np.int64), pushed))
    clock = pushed[np.arange(n * clocks), arrivals.worker] - 1
    order = clock * n + arrivals.worker
    visible = np.empty_like(pushed)
    visible[order] = before[arrivals.read]
    return Views(order, visible)


def stalest_views(n: int, clocks: int, staleness: float) -> Views:
    """Return the stalest allowed views: own updates, and others' more than s clocks old."""
    clock, worker = np.divmod(np.arange(n * clocks), n)
    visible = np.repeat(np.maximum(clock - staleness, 0)[:, None], n, axis=1).astype(np.int64)
    visible[np.arange(n * clocks), worker] = clock
    return Views(np.arange(n * clocks), visible)


def views_of(trial: Trial) -> list[Views]:
    """Return the views of all seeds of a trial with a server; n must divide T."""
    if trial.staleness is None or trial.T % trial.n:
        raise ValueError(
            f"{trial.theorem}: views require a server and T divisible by n, got {trial.n} "
            f"workers and {trial.T} steps"
        )
    clocks = trial.T // trial.n
    s = trial.staleness
    if trial.speeds == choices.STALEST_VIEWS:
        return [stalest_views(trial.n, clocks, s)] * trial.seeds
    return [server_views(trial.n, clocks, s, trial.speeds, seed) for seed in trial.seed_range]


def max_mismatches(visible: Ints) -> int:
    """Return the most steps t at which one update is in y_t or x_t but not both, given (T, n)."""
    steps, n = visible.shape
    clock, worker = np.divmod(np.arange(steps), n)
    in_reference = clock[:, None] + (np.arange(n) < worker[:, None])

    # A worker's updates between the two counts are in only one model. Mark the ends of each such
    # range, so that a running sum counts the ranges that contain an update.
    count_changes = np.zeros((n, steps // n + 1), dtype=np.int64)
    np.add.at(count_changes, (np.arange(n), np.minimum(in_reference, visible)), 1)
    np.add.at(count_changes, (np.arange(n), np.maximum(in_reference, visible)), -1)
    return int(np.cumsum(count_changes, axis=1).max())


def run(trial: Trial, oracle: Problem, draws: NDArray[Any]) -> Trajectory:
    """Return the trajectories in update-index order, given the random draws (S, T, 1, ...)."""
    views = views_of(trial)
    n = trial.n
    step_sizes = trial.step_sizes()
    order, visible = (np.stack(part) for part in zip(*views, strict=True))
    seeds = np.arange(trial.seeds)
    workers = np.arange(n)

    # cumulative[:, q, c] is the sum of worker q's first c updates.
    cumulative = np.zeros((trial.seeds, n, trial.T // n + 1, oracle.d))
    y = np.empty((trial.seeds, trial.T, 1, oracle.d))
    g = np.empty_like(y)
    for t in order.T:
        view = cumulative[seeds[:, None], workers, visible[seeds, t]].sum(axis=1)
        y[seeds, t, 0] = oracle.x0 - view
        g[seeds, t] = oracle.stochastic_grads(y[seeds, t], draws[seeds, t])
        clock, worker = np.divmod(t, n)
        step = step_sizes[t, None] * g[seeds, t, 0]
        cumulative[seeds, worker, clock + 1] = cumulative[seeds, worker, clock] + step

    # The reference model takes the updates in the order of their indices.
    v = np.tile(oracle.x0, (trial.seeds, trial.T + 1, 1))
    v[:, 1:] -= np.cumsum(step_sizes[:, None] * g[:, :, 0], axis=1)
    return Trajectory(y, g, v, view_mismatches=np.array([max_mismatches(seen) for seen in visible]))
