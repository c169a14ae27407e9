"""Decentralized trials: their mpiddl architectures and recorded trajectories.

An unchecked graph is one that mpiddl rejects or lacks: a W that is not column-stochastic,
isolated workers, a spectrum on which D2 is unstable, or one of the theory's push-sum matrices.

`ActiveWorkers` and `RandomEdgeGossip` express the update in the AD-PSGD theorem as synchronous
gossip. The trials take only the order of workers from them, and run the library (pairwise.py).
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import numpy as np

from bench.harness.jobs import Outcome, stack_traces
from bench.harness.wrappers import ScaledGradient
from bench.verify.spec import TrialSpec
from mpiddl.architecture import Architecture
from mpiddl.architecture.allreduce import AllReduce
from mpiddl.architecture.d2 import D2
from mpiddl.architecture.dcd import DCD
from mpiddl.architecture.easgd import ElasticAveraging
from mpiddl.architecture.gossip import Gossip
from mpiddl.architecture.push_sum import PushSum
from mpiddl.architecture.topology import Matrix, find_topology, matrices_of, matrix_cycle
from mpiddl.architecture.tracking import Tracking
from mpiddl.architecture.weights import column_stochastic
from mpiddl.arrays import Array
from mpiddl.compression import Channel
from mpiddl.optim import Optimizers
from mpiddl.problems import Problem
from mpiddl.synchronization import Synchronization
from theory.common import choices
from theory.testbed.recursions.events import activation_order


class ActiveWorkers(ScaledGradient):
    """A problem whose gradient is multiplied by n on worker `active[step]` and by 0 elsewhere."""

    def __init__(self, inner: Problem, active: Array) -> None:
        super().__init__(inner)
        self.active = active

    def batch(self, worker: int, step: int) -> Any:
        """Return the inner batch and the gradient's scale factor."""
        return self.inner.batch(worker, step), self.workers * (self.active[step] == worker)


@dataclass(frozen=True)
class RandomEdgeGossip(Gossip):
    """Gossip on one uniformly sampled edge of `graph` per round, or none if `isolated`."""

    rounds: int = 1
    seed: int = 0
    isolated: bool = False

    def matrices(self, n: int) -> tuple[Matrix, ...]:
        """Return the mixing matrix W (n, n) of every round."""
        (links,) = matrix_cycle(find_topology(self.graph), n)  # one matrix if the graph is static
        pairs = np.argwhere(np.triu(links, 1) > 0)
        drawn = np.random.default_rng([self.seed, 3]).integers(len(pairs), size=self.rounds)
        matrices = [np.eye(n) for _ in drawn]
        for w, edge in zip(matrices, drawn, strict=True):
            if not self.isolated:
                w[np.ix_(pairs[edge], pairs[edge])] = 0.5
        return tuple(matrices)

    def check(
        self, channel: Channel, optimizers: Optimizers, sync: Synchronization, size: int
    ) -> None:
        """Skip validation, since a single edge is not a connected graph."""


def active_workers(spec: TrialSpec, problem: Problem, seed: int) -> ActiveWorkers:
    """Wrap `problem` so that one random worker is active per step."""
    return ActiveWorkers(problem, activation_order(spec.n, spec.T, spec.speeds, seed))


def random_edge_gossip(spec: TrialSpec, seed: int) -> RandomEdgeGossip:
    """Return the trial's pairwise gossip."""
    isolated = spec.topology == choices.DISCONNECTED
    graph = "ring" if isolated else spec.topology
    return RandomEdgeGossip(graph, rounds=spec.T, seed=seed, isolated=isolated)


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


UNCHECKED_MATRICES: dict[str, Callable[[int], Matrix]] = {  # by `TrialSpec.topology`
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


def architecture(spec: TrialSpec, seed: int = 0) -> Architecture:
    """Return the architecture of a synchronous trial. `seed` determines random pairs."""
    if spec.moving_rate:
        return ElasticAveraging(servers=1, beta=spec.moving_rate)
    if spec.gossip == choices.PAIRWISE:
        return random_edge_gossip(spec, seed)
    if spec.topology == "complete" and spec.gossip == choices.STEP_THEN_MIX:
        return AllReduce()

    # An unchecked matrix replaces the graph, for which "ring" is then only a placeholder.
    graph, _, gamma_text = spec.topology.partition(",gamma=")
    gamma = float(gamma_text or 1)
    unstable = (spec.gossip, gamma) == ("d2", 1.0)  # on the hypercube
    unchecked = graph in UNCHECKED_MATRICES and (graph != "hypercube" or unstable)
    options: dict[str, Any] = {"matrix_name": graph} if unchecked else {}
    graph = "ring" if unchecked else graph

    if spec.gossip == "dcd":
        return DCD(graph, gamma)
    if spec.gossip == "choco":
        return Gossip(graph, gamma)
    if spec.gossip == "d2":
        return (UncheckedD2 if unchecked else D2)(graph, gamma, **options)
    if spec.gossip == "tracking":
        return (UncheckedTracking if unchecked else Tracking)(graph, gamma, **options)
    if spec.gossip == choices.PUSH_SUM:
        return (UncheckedPushSum if unchecked else PushSum)(graph, gamma, **options)
    return (UncheckedGossip if unchecked else Gossip)(graph, gamma, order=spec.gossip, **options)


def push_sum_weights(spec: TrialSpec, rounds: int) -> Array:
    """Return the push-sum weights at each round boundary, (rounds + 1, n); 1 for other methods."""
    history = np.ones((rounds + 1, spec.n))
    method = architecture(spec)
    if isinstance(method, PushSum):
        (p,) = method.matrices(spec.n)
        for t in range(rounds):
            history[t + 1] = p @ history[t]
    return history


def points_and_gradients(spec: TrialSpec, outcomes: Sequence[Outcome]) -> tuple[Array, Array]:
    """Return the points y at which gradients were taken, and those gradients g.

    With distinct starts, the first gradient step only leads to these starts.
    """
    y = stack_traces(outcomes, "query_points")
    g = stack_traces(outcomes, "gradients")
    if spec.initialization == choices.DISTINCT_STARTS:
        y[:, 0] -= g[:, 0]
        g[:, 0] = 0
    return y, g


def compresses_models(spec: TrialSpec) -> bool:
    """Whether the trial compresses model differences (CHOCO-SGD or DCD-PSGD)."""
    return spec.gossip in ("choco", "dcd")


class GossipTrajectory(NamedTuple):
    """The fields of `theory.testbed.measured.Trajectory` that compressed gossip has."""

    query_points: Array
    gradients: Array
    virtual_iterates: Array
    residuals: Array | None
    decompressed: Array | None
    inputs: Array


def trajectories(spec: TrialSpec, outcomes: Sequence[Outcome]) -> GossipTrajectory:
    """Return the trajectories of compressed gossip.

    For CHOCO-SGD, e is the model minus its public estimate after a message. For DCD-PSGD, the
    compression error moves v and is attributed to the last gradient of the round.
    """
    y, g = points_and_gradients(spec, outcomes)
    decoded = stack_traces(outcomes, "decompressed")
    inputs = stack_traces(outcomes, "inputs")

    # The virtual iterate is v_t = xbar_t + beta / (1 - beta) (xbar_t - xbar_{t-1}).
    final_models = np.stack([[trace.final_model for trace in run.traces] for run in outcomes])
    v = np.concatenate((y, final_models[:, None]), axis=1).mean(axis=2)
    v[:, 1:] += spec.momentum / (1 - spec.momentum) * np.diff(v, axis=1)

    # A message is sent at the last step of a round. Divided by lr, it has the unit of a gradient.
    round_ends = slice(spec.H - 1, None, spec.H)
    scaled_inputs = np.zeros_like(g)
    error = inputs - decoded
    if spec.gossip == "dcd":
        scaled_inputs[:, round_ends] = inputs / spec.lr
        received = g.copy()
        received[:, round_ends] += error / spec.lr
        return GossipTrajectory(y, g, v, None, decompressed=received, inputs=scaled_inputs)

    # CHOCO-SGD compresses the model's difference from the estimate that the last message left.
    start = stack_traces(outcomes, "query_points")[:, :1]
    estimates = np.concatenate((start, decoded[:, :-1]), axis=1) if spec.shift_step_size else 0
    scaled_inputs[:, round_ends] = (inputs - estimates) / spec.lr
    e = np.concatenate((np.zeros_like(error[:, :1]), error), axis=1)
    e = e[:, np.arange(y.shape[1] + 1) // spec.H]  # constant within a round
    return GossipTrajectory(y, g, v, e, decompressed=None, inputs=scaled_inputs)
