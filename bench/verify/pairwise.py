"""AD-PSGD trials: the library's `pairwise` architecture, one exchange at a time.

The active worker of each step is sampled before the run, and a replay enforces this order.
The library differs from the proof of adpsgd-sync in two ways: the active worker is one of the pair,
and its gradient is taken at the model that it last read. The recursion `as_implemented` does the
same, and must still satisfy every inequality of the proof.
After the T steps, each worker takes one more to reveal its last read.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from bench.harness.jobs import Outcome
from bench.verify.decentralized import UncheckedGraph
from mpiddl.architecture.pairwise import Pairwise, partners
from mpiddl.arrays import Array
from mpiddl.compression.direct import MemorylessChannel
from mpiddl.compression.identity import Identity
from mpiddl.event_log import SNAPSHOT_LOG
from mpiddl.optim import Optimizers
from mpiddl.optim.sgd import SGD
from mpiddl.problems import Problem
from mpiddl.schedule.whole import Whole
from mpiddl.synchronization.asp import ASP
from mpiddl.train import Run
from mpiddl.variant import Variant
from theory.common import choices
from theory.testbed.measured import Trajectory
from theory.testbed.recursions.events import activation_order
from theory.testbed.trial import Trial


@dataclass(frozen=True)
class IsolatedPairwise(UncheckedGraph, Pairwise):  # type: ignore[misc]
    """Negative control: no worker has a neighbour."""

    def adjacency(self, n: int) -> Any:
        """Return an empty adjacency matrix."""
        return np.zeros((n, n), bool)


def _architecture(trial: Trial) -> Pairwise:
    if trial.topology == choices.DISCONNECTED:
        return IsolatedPairwise("ring", matrix_name=choices.DISCONNECTED)
    return Pairwise(trial.topology)


def _exchanges(trial: Trial, problem: Problem) -> list[tuple[int, int]]:
    """Return the active worker and its partner in every step; an isolated worker is its own."""
    active = [
        *activation_order(trial.n, trial.T, trial.speeds, problem.seed).tolist(),
        *range(trial.n),
    ]
    adjacency = _architecture(trial).adjacency(trial.n)
    draws = partners(adjacency, problem.seed, np.bincount(active).tolist())
    remaining = [iter(sequence.tolist()) for sequence in draws]
    return [(worker, next(remaining[worker], worker)) for worker in active]


def build(trial: Trial, problem: Problem) -> Run:
    """Return the run of a pairwise trial."""
    # (bucket, rank) -> the workers whose events that rank handles, in order
    order: dict[tuple[int, int], list[int]] = {(0, worker): [] for worker in range(trial.n)}
    rounds = [0] * trial.n
    for worker, partner in _exchanges(trial, problem):
        rounds[worker] += 1
        order[0, worker] += [worker, worker]  # its request, then its read
        if partner != worker:
            order[0, partner].append(worker)  # the reply

    last = max(rounds)
    optimizers = Optimizers(SGD(trial.lr), SGD(1))
    order |= {(SNAPSHOT_LOG, worker): [0, last] for worker in range(trial.n)}
    channel = MemorylessChannel(Identity())
    variant = Variant(ASP(), _architecture(trial), channel, Whole(), optimizers)
    return Run(
        variant, problem, last, eval_every=last, replay_order=order, rounds_per_worker=tuple(rounds)
    )


def trajectory(trial: Trial, outcomes: Sequence[Outcome]) -> Trajectory:
    """Return y, g (S, T, n, d) and the mean model v (S, T + 1, d).

    y is each worker's last read, and g is n times the gradient on the active worker and else 0.
    After an exchange both partners must hold what the active one reads. If they do not, v departs
    from the recursion when the partner is next involved.
    """
    runs = [_trajectory(trial, outcome) for outcome in outcomes]
    y, g, v = map(np.stack, zip(*runs, strict=True))
    return Trajectory(y, g, v)


def _trajectory(trial: Trial, outcome: Outcome) -> tuple[Array, Array, Array]:
    last_read = np.stack([trace.query_points[0] for trace in outcome.traces])
    rounds = [0] * trial.n
    y, g = np.zeros((2, trial.T, *last_read.shape))
    models = last_read.copy()
    v = [last_read.mean(axis=0)]

    for t, (worker, partner) in enumerate(_exchanges(trial, outcome.job.run.problem)[: trial.T]):
        trace = outcome.traces[worker]
        y[t] = last_read
        g[t, worker] = trial.n * trace.gradients[rounds[worker]]

        # The worker's next gradient shows the model that the pair agreed on.
        rounds[worker] += 1
        last_read[worker] = models[worker] = models[partner] = trace.query_points[rounds[worker]]
        v.append(models.mean(axis=0))
    return y, g, np.stack(v)
