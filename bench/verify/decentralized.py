"""Decentralized trials: their mpiddl architectures and recorded trajectories.

An unchecked graph is one that mpiddl rejects or lacks: a W that is not column-stochastic,
isolated workers, a spectrum on which D2 is unstable, or one of the theory's push-sum matrices.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np

from bench.harness.jobs import Outcome, stack_traces
from bench.verify import components
from mpiddl.architecture import Architecture
from mpiddl.architecture.allreduce import AllReduce
from mpiddl.architecture.d2 import D2
from mpiddl.architecture.dcd import DCD
from mpiddl.architecture.gossip import Gossip
from mpiddl.architecture.push_sum import PushSum
from mpiddl.architecture.topology import Matrix, matrices_of
from mpiddl.architecture.tracking import Tracking
from mpiddl.architecture.weights import column_stochastic
from mpiddl.arrays import Array
from mpiddl.compression import Channel
from mpiddl.optim import Optimizers
from mpiddl.synchronization import Synchronization
from theory.common import choices
from theory.testbed import algorithms
from theory.testbed.measured import Trajectory
from theory.testbed.trial import Trial


def _row_stochastic_ring(n: int) -> Matrix:
    """Return a ring with worker 0's self-weight doubled, which is not column-stochastic."""
    (w,) = matrices_of("ring", "graph", n)
    w[0, 0] += 1.0
    w[0] /= w[0].sum()
    return w


def _directed_ring(n: int) -> Matrix:
    """Return push-sum weights for a directed ring in which worker 0 also sends to all."""
    adjacency = np.roll(np.eye(n, dtype=bool), 1, axis=0)
    adjacency[1:, 0] = True
    return column_stochastic(adjacency)


def _star(n: int) -> Matrix:
    """Return push-sum weights for a star centred on worker 0."""
    adjacency = np.zeros((n, n), dtype=bool)
    adjacency[1:, 0] = adjacency[0, 1:] = True
    return column_stochastic(adjacency)


UNCHECKED_MATRICES: dict[str, Callable[[int], Matrix]] = {  # by `Trial.topology`
    choices.ROW_STOCHASTIC_RING: _row_stochastic_ring,
    choices.DISCONNECTED: np.eye,
    "hypercube": lambda n: matrices_of("hypercube", "graph", n)[0],
    choices.PUSH_SUM_RING: _directed_ring,
    choices.PUSH_SUM_RING_TRANSPOSED: lambda n: _directed_ring(n).T.copy(),
    choices.PUSH_SUM_STAR: _star,
}


@dataclass(frozen=True)
class UncheckedGraph:
    """Mixin that replaces `graph` with an unvalidated matrix from `UNCHECKED_MATRICES`."""

    matrix_name: str = field(default="", kw_only=True)

    def matrices(self, n: int) -> tuple[Matrix, ...]:
        """Return a tuple of one matrix W (n, n)."""
        return (UNCHECKED_MATRICES[self.matrix_name](n),)

    def check(
        self, channel: Channel, optimizers: Optimizers, sync: Synchronization, size: int
    ) -> None:
        """Skip validation, since the matrix may be invalid on purpose."""


@dataclass(frozen=True)
class UncheckedGossip(UncheckedGraph, Gossip):
    """Gossip on an unchecked graph."""


@dataclass(frozen=True)
class UncheckedD2(UncheckedGraph, D2):
    """D2 on an unchecked graph."""


@dataclass(frozen=True)
class UncheckedTracking(UncheckedGraph, Tracking):
    """Gradient tracking on an unchecked graph."""


@dataclass(frozen=True)
class UncheckedPushSum(UncheckedGraph, PushSum):
    """Push-sum on an unchecked graph."""


def architecture(trial: Trial) -> Architecture:
    """Return the architecture of a trial without a server."""
    is_plain = isinstance(trial.algorithm, algorithms.Synchronous | algorithms.MeanGradient)
    if is_plain and trial.topology == "complete" and trial.gossip == choices.STEP_THEN_MIX:
        return AllReduce()

    # An unchecked matrix replaces the graph, for which "ring" is then only a placeholder.
    graph, _, gamma_text = trial.topology.partition(",gamma=")
    gamma = float(gamma_text or 1)
    unstable = isinstance(trial.algorithm, algorithms.D2) and gamma == 1  # on the hypercube
    unchecked = graph in UNCHECKED_MATRICES and (graph != "hypercube" or unstable)
    options: dict[str, Any] = {"matrix_name": graph} if unchecked else {}
    graph = "ring" if unchecked else graph

    match trial.algorithm:
        case algorithms.DCD():
            return DCD(graph, gamma)
        case algorithms.Choco():
            return Gossip(graph, gamma)
        case algorithms.D2():
            return (UncheckedD2 if unchecked else D2)(graph, gamma, **options)
        case algorithms.GradientTracking():
            return (UncheckedTracking if unchecked else Tracking)(graph, gamma, **options)
        case algorithms.PushSum():
            return (UncheckedPushSum if unchecked else PushSum)(graph, gamma, **options)
    return (UncheckedGossip if unchecked else Gossip)(graph, gamma, order=trial.gossip, **options)


def push_sum_weights(trial: Trial, rounds: int) -> Array:
    """Return the push-sum weights at each round boundary, (rounds + 1, n); 1 for other methods."""
    history = np.ones((rounds + 1, trial.n))
    method = architecture(trial)
    if isinstance(method, PushSum):
        (p,) = method.matrices(trial.n)
        for t in range(rounds):
            history[t + 1] = p @ history[t]
    return history


def points_and_gradients(trial: Trial, outcomes: Sequence[Outcome]) -> tuple[Array, Array]:
    """Return the points y at which gradients were taken, and those gradients g.

    With distinct starts, the first gradient step only leads to these starts.
    """
    y = stack_traces(outcomes, "query_points")
    g = stack_traces(outcomes, "gradients")
    if trial.only_averages:
        y[:, 0] -= g[:, 0]
        g[:, 0] = 0
    return y, g


def compressed_trajectory(trial: Trial, outcomes: Sequence[Outcome]) -> Trajectory:
    """Return the trajectories of compressed gossip.

    For CHOCO-SGD, e is the model minus its public estimate after a message. For DCD-PSGD, the
    compression error moves v and is attributed to the last gradient of the round.
    """
    y, g = points_and_gradients(trial, outcomes)
    decoded = stack_traces(outcomes, "decompressed")
    inputs = stack_traces(outcomes, "inputs")

    # The virtual iterate is v_t = xbar_t + beta / (1 - beta) (xbar_t - xbar_{t-1}).
    final_models = np.stack([[trace.final_model for trace in run.traces] for run in outcomes])
    v = np.concatenate((y, final_models[:, None]), axis=1).mean(axis=2)
    v[:, 1:] += trial.momentum / (1 - trial.momentum) * np.diff(v, axis=1)

    # A message is sent at the last step of a round. Divided by lr, it has the unit of a gradient.
    round_ends = slice(trial.H - 1, None, trial.H)
    scaled_inputs = np.zeros_like(g)
    error = inputs - decoded
    if isinstance(trial.algorithm, algorithms.DCD):
        scaled_inputs[:, round_ends] = inputs / trial.lr
        received = g.copy()
        received[:, round_ends] += error / trial.lr
        return Trajectory(y, g, v, decompressed=received, inputs=scaled_inputs)

    # CHOCO-SGD compresses the model's difference from the estimate that the last message left.
    start = stack_traces(outcomes, "query_points")[:, :1]
    has_estimates = components.shift_step_size(trial)
    estimates = np.concatenate((start, decoded[:, :-1]), axis=1) if has_estimates else 0
    scaled_inputs[:, round_ends] = (inputs - estimates) / trial.lr
    e = np.concatenate((np.zeros_like(error[:, :1]), error), axis=1)
    e = e[:, np.arange(y.shape[1] + 1) // trial.H]  # constant within a round
    return Trajectory(y, g, v, e, inputs=scaled_inputs)
