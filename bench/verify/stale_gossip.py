"""Stale gossip trials: the library replays the order of `theory.testbed.stale_gossip`.

A step is one gradient, so T steps are T / n rounds, at n times the trial's step size.
"""

from collections.abc import Sequence

import numpy as np

from bench.harness.jobs import Outcome
from bench.verify import components, decentralized
from mpiddl.architecture.gossip import Gossip
from mpiddl.arrays import Array
from mpiddl.event_log import SNAPSHOT_LOG
from mpiddl.optim import Optimizers
from mpiddl.optim.sgd import SGD
from mpiddl.problems import Problem
from mpiddl.schedule.whole import Whole
from mpiddl.synchronization.ssp import SSP
from mpiddl.train import Run
from mpiddl.variant import Variant
from theory.testbed import algorithms
from theory.testbed.measured import Trajectory
from theory.testbed.recursions.events import earlier_rounds
from theory.testbed.stale_gossip import versions, weights_of_matrix
from theory.testbed.trial import Trial
from theory.testbed.weights import GradientWeights, WeightedProblem


def build(trial: Trial, problem: Problem) -> Run:
    """Return the run of a stale gossip trial."""
    staleness = trial.staleness
    assert staleness is not None
    gossip = decentralized.architecture(trial)
    assert isinstance(gossip, Gossip)
    (w,) = gossip.matrices(trial.n)

    rounds = trial.T // trial.n
    mixed = versions(trial.n, rounds, staleness)
    is_neighbour = (w > 0) & ~np.eye(trial.n, dtype=bool)
    order = {}
    for worker in range(trial.n):
        order[0, worker] = mixed[:, worker, is_neighbour[worker]].ravel().tolist()
        order[SNAPSHOT_LOG, worker] = [0, rounds]

    channel = components.channel(trial, problem.layout.size)
    step_size = trial.n * trial.lr
    if trial.algorithm == algorithms.StaleGossip(unit_mean_weights=True):
        step_size /= weights_of_matrix(w, rounds, staleness).weights.mean()
    optimizers = Optimizers(SGD(step_size), SGD(1))
    variant = Variant(SSP(int(staleness)), gossip, channel, Whole(), optimizers)
    return Run(variant, problem, rounds, eval_every=rounds, replay_order=order)


def trajectory(trial: Trial, outcomes: Sequence[Outcome]) -> Trajectory:
    """Return the runs of a stale gossip trial."""
    oracle = trial.oracle()
    assert isinstance(oracle, WeightedProblem)
    return weighted_trajectory(oracle.order, trial.lr, outcomes)


def weighted_trajectory(
    order: GradientWeights, gam: float, outcomes: Sequence[Outcome]
) -> Trajectory:
    """Return runs with one gradient per step. The last v is the library's own final model."""
    runs = [outcome.traces[: len(order.shares)] for outcome in outcomes]
    by_read = np.s_[:, order.workers, earlier_rounds(order.workers)]
    y = np.array([[trace.query_points for trace in run] for run in runs])[by_read]
    g = np.array([[trace.gradients for trace in run] for run in runs])[by_read]

    v = y[:, :1] - gam * order.running_sum(g)
    v[:, -1] = [_final_model(outcome) for outcome in outcomes]
    return Trajectory(y[:, :, None], g[:, :, None], v, weights=order.weights)


def _final_model(outcome: Outcome) -> Array:
    """Return the server's last model, or else the mean of the workers'."""
    if (server_models := outcome.traces[-1].server_models) is not None:
        return server_models[-1]
    return np.mean([trace.final_model for trace in outcome.traces], axis=0)
