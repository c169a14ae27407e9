"""One simulated run of an algorithm, with the operations that give a proof's names their values.

A vector is an array (steps, n, d), or (steps, 1, d) if all workers share it. A scalar is
(steps, 1, 1). A quantity of a round has the same value at all of its steps. The terms of a delay
window, from reading a model to applying its gradient, have a further leading axis j. The run
continues beyond T, so that step T - 1 has a successor.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import Any

import numpy as np
from numpy.typing import NDArray

from theory.proof.facts import ProofError
from theory.testbed import Problem
from theory.testbed.algorithms import DCD, Choco, Pairwise, SSPRounds
from theory.testbed.graph_constants import graph_and_consensus_step, mixing_matrices, perron_vector
from theory.testbed.measured import Trajectory
from theory.testbed.recursions.delayed import arrival_schedules
from theory.testbed.recursions.events import Delays
from theory.testbed.recursions.servers import visible_updates
from theory.testbed.recursions.views import views_of
from theory.testbed.trial import Trial
from theory.testbed.weights import WeightedProblem

Array = NDArray[Any]


def mean(u: Array) -> Array:
    """Return the mean over workers."""
    return np.asarray(np.einsum("...ij->...j", u)[..., None, :] / u.shape[-2])


def deviation(u: Array) -> Array:
    """Return the deviation from the mean over workers."""
    return np.asarray(u - mean(u))


def dot(u: Array, v: Array) -> Array:
    """Return the inner product, averaged over workers."""
    products = np.einsum("...ij,...ij->...", u, v)[..., None, None]
    return np.asarray(products / max(u.shape[-2], v.shape[-2]))


def sq_norm(u: Array) -> Array:
    """Return the squared norm, averaged over workers."""
    return dot(u, u)


def largest_so_far(u: Array) -> Array:
    """Return the largest entry up to each step, which sets the size of rounding errors."""
    return np.fmax.accumulate(np.abs(u).max(axis=(-2, -1), keepdims=True), axis=-3)


def next_step(u: Array, steps: int = 1) -> Array:
    """Return the value `steps` steps later."""
    return np.roll(u, -steps, axis=-3)


def earlier(u: Array, steps: int = 1) -> Array:
    """Return the value `steps` steps earlier; 0 before the run began."""
    shifted = np.roll(u, steps, axis=-3)
    shifted[..., :steps, :, :] = 0
    return shifted


@dataclass(frozen=True)
class SimulatedRun:
    """One seed of a trial, with the symbols' `values`.

    With `has_rounds`, the proof is about rounds of H steps, even if this run has H = 1.
    """

    trial: Trial
    oracle: Problem
    trajectory: Trajectory
    values: Mapping[str, float]
    seed_index: int = 0
    has_rounds: bool = False

    def _recorded(self, name: str, default: Array | None = None) -> Array:
        by_seed = getattr(self.trajectory, name)
        return np.asarray(default if by_seed is None else by_seed[self.seed_index])

    # --- time ---

    @cached_property
    def t(self) -> Array:
        """The step indices, (steps,)."""
        return np.arange(self.trial.T)

    @cached_property
    def k(self) -> Array:
        """The index of each step within its round, (steps,)."""
        return np.asarray(np.maximum(self.t - self.trial.warmup, 0) % self.trial.H)

    @cached_property
    def last_step(self) -> Array:
        """The last step of each step's round, (steps,)."""
        return np.where(self.t < self.trial.warmup, self.t, self.t - self.k + self.trial.H - 1)

    def round_start(self, u: Array) -> Array:
        """Return the value at the first step of the round."""
        return u[..., self.t - self.k, :, :]

    def round_end(self, u: Array) -> Array:
        """Return the value at the last step of the round."""
        return u[..., self.last_step, :, :]

    def initial(self, u: Array) -> Array:
        """Return the value at t = 0."""
        return u[..., 0 * self.t, :, :]

    def scalar(self, value: float | Array) -> Array:
        """Return a number, or one number per step, as an array (steps, 1, 1)."""
        return np.broadcast_to(value, self.t.shape)[:, None, None].astype(float)

    def iterate(self, first: Array, step: Callable[[Array, int], Array]) -> Array:
        """Return the sequence u_0 = `first`, u_{t+1} = step(u_t, t)."""
        sequence = [first]
        for t in range(self.trial.T - 1):
            sequence.append(step(sequence[-1], t))
        return np.stack(sequence)

    def momentum(self, u: Array) -> Array:
        """Return m before each step of m <- mom m + u, from 0."""
        if not self.trial.momentum:
            return earlier(u)
        return self.iterate(np.zeros_like(u[0]), lambda m, t: self.trial.momentum * m + u[t])

    # --- models and gradients ---

    @property
    def lr(self) -> float:
        """The step size."""
        return self.trial.lr

    @cached_property
    def query(self) -> Array:
        """The query points y_i, at which the gradients are computed."""
        return self._recorded("query_points")

    @cached_property
    def virtual(self) -> Array:
        """The virtual iterate v: the mean model less pending updates."""
        return self._recorded("virtual_iterates")[..., :-1, None, :]

    @cached_property
    def residual(self) -> Array:
        """The residuals before each step; on a server, their sum."""
        zeros = np.zeros((self.trial.T + 1, *self.query.shape[-2:]))
        return self._recorded("residuals", zeros)[..., :-1, :, :]

    @cached_property
    def x(self) -> Array:
        """The current models, which differ from the query points if gradients are delayed."""
        if self.trajectory.delays is not None:  # on a server
            return self.virtual + self.residual
        return next_step(self.query, self.trial.delay)

    @cached_property
    def x_local(self) -> Array:
        """The models after the gradient step, before communication."""
        return np.asarray(self.x - self.lr * next_step(self.momentum(self.g_sampled)))

    @cached_property
    def x_star(self) -> Array:
        """The minimizer."""
        return np.broadcast_to(np.asarray(self.oracle.optimum), self.virtual.shape)

    def gap(self, point: Array) -> Array:
        """Return f(point) - f*, averaged over workers."""
        return mean(self.oracle.value(point)[..., None]) - self.oracle.f_star

    def gradient(self, point: Array) -> Array:
        """Return grad f(point_i)."""
        return self.oracle.gradient(point)

    def worker_grads(self, point: Array) -> Array:
        """Return grad f_i(point_i)."""
        return self.oracle.gradients(np.broadcast_to(point, self.query.shape))

    def sample_grads(self, point: Array) -> Array:
        """Return the stochastic gradients at `point`, with each step's random draws."""
        points = np.broadcast_to(point, self.query.shape)
        return self.oracle.stochastic_grads(points, self._recorded("draws"))

    @cached_property
    def g_exact(self) -> Array:
        """The gradients grad f_i(y_i)."""
        return self.worker_grads(self.query)

    @cached_property
    def g_applied(self) -> Array:
        """The recorded gradients; in pairwise gossip, n g_i for the active worker and else 0."""
        return self._recorded("gradients")

    @cached_property
    def g_sampled(self) -> Array:
        """The stochastic gradients of all workers."""
        pairwise = isinstance(self.trial.algorithm, Pairwise)
        return self.sample_grads(self.query) if pairwise else self.g_applied

    @cached_property
    def noise(self) -> Array:
        """The gradient noise."""
        return np.asarray(self.g_sampled - self.g_exact)

    # --- compression ---

    @cached_property
    def decompressed(self) -> Array:
        """The gradients as the receivers reconstruct them."""
        return self._recorded("decompressed", self.g_sampled)

    @property
    def compresses_updates(self) -> bool:
        """Whether the compressor's vectors are a round's change of the model, or else gradients."""
        return self.has_rounds or self.trial.H > 1

    @cached_property
    def compressor_inputs(self) -> Array:
        """The compressor's inputs."""
        inputs = self._recorded("inputs", self.g_sampled)
        return self.lr * self.round_end(inputs) if self.compresses_updates else inputs

    @cached_property
    def compression_errors(self) -> Array:
        """The compressor's outputs less its inputs."""
        errors: Array = self.decompressed - self.g_sampled
        return -self.lr * self.round_end(errors) if self.compresses_updates else errors

    # --- graphs ---

    @cached_property
    def matrices(self) -> tuple[Array, ...]:
        """One period of mixing matrices, without the consensus step size."""
        name = self.trial.topology
        n = self.query.shape[1]
        if isinstance(self.trial.algorithm, Choco | DCD):
            name, _ = graph_and_consensus_step(name)
        return mixing_matrices(name, n)

    def mix(self, u: Array, ago: int = 0) -> Array:
        """Return W u, with the matrix of `ago` steps earlier."""
        w = np.stack(self.matrices)[(self.t - ago) % len(self.matrices)]
        return np.asarray(w @ (u + np.zeros(self.query.shape)))

    @cached_property
    def sqrt_laplacian(self) -> Array:
        """The square root S of I - W, for a symmetric W."""
        values, vectors = np.linalg.eigh(np.eye(self.query.shape[1]) - self.matrices[0])
        return np.asarray(vectors * np.sqrt(np.where(values > 1e-12, values, 0)) @ vectors.T)

    @cached_property
    def phi(self) -> Array:
        """The Perron vector of the push-sum matrix, (n, 1)."""
        return perron_vector(self.matrices[0])[:, None]

    @cached_property
    def weights(self) -> Array:
        """The push-sum weights w_i / sqrt(phi_i), scaled to a minimum of 1."""
        w = self.iterate(np.ones_like(self.phi), lambda w, _: self.matrices[0] @ w)
        scaled: Array = w / np.sqrt(self.phi)
        return np.asarray(scaled / scaled.min())

    # --- delays ---

    @cached_property
    def delays(self) -> Array:
        """The delay of each step's gradient, (steps,)."""
        max_delay = self.trial.lead or self.trial.delay
        return self._recorded("delays", np.minimum(self.t, max_delay))

    @cached_property
    def concurrency(self) -> int:
        """The largest number of other gradients in flight."""
        return Delays.of(self.delays).concurrency

    def at_read(self, u: Array) -> Array:
        """Return the value at the time when the model was read."""
        return u[..., self.t - self.delays, :, :]

    def window(self, u: Array, length: int) -> Array:
        """Return the values since the read, with leading zeros up to `length` terms."""
        ago = np.arange(length, 0, -1)[:, None]
        is_since_read = (ago <= self.delays)[..., None, None]
        return np.asarray(np.where(is_since_read, u[(self.t - ago) % len(u)], 0))

    def window_sum(self, u: Array) -> Array:
        """Return the sum of the values since the read."""
        return np.asarray(self.window(u, self.delays.max()).sum(axis=0))

    @cached_property
    def senders(self) -> Array:
        """Whether worker j sends the server's message of a step, (workers, steps, 1, 1)."""
        worker = arrival_schedules(self.trial)[self.seed_index].worker
        return np.stack([self.scalar(worker == j) for j in range(self.trial.n)])

    @cached_property
    def nearby_rounds(self) -> Array:
        """The rounds t - s .. t + s, in which an SSP read can differ from v; (2 s + 1, steps)."""
        if not isinstance(self.trial.algorithm, SSPRounds):
            raise ProofError("the recursion has no rounds with a bounded lead")
        return np.asarray(self.t + np.arange(-self.trial.lead, self.trial.lead + 1)[:, None])

    @cached_property
    def nearby_gradients(self) -> Array:
        """The stochastic gradients of `nearby_rounds`; 0 before the run began."""
        rounds = self.nearby_rounds
        is_before = rounds[..., None, None] < 0
        sampled: Array = np.where(is_before, 0, self.g_sampled[rounds % self.trial.T])
        return sampled

    @cached_property
    def read_errors(self) -> Array:
        """The part of the mean of `nearby_gradients` that a worker has read, minus that in v."""
        rounds = self.nearby_rounds[..., None, None, None]
        _, n, d = self.query.shape
        _, visible = visible_updates(self.trial, self.trial.seed_range[self.seed_index], d)
        in_read = rounds < visible.reshape(-1, n, n, d)
        masks = in_read.astype(int) - (rounds < self.t[:, None, None, None])
        return np.asarray((masks * self.nearby_gradients[:, :, None]).mean(axis=3))

    @cached_property
    def view_difference(self) -> Array:
        """Entry (t, u) is 1 if update u is only in x_t, and -1 if it is only in the view y_t."""
        clock, worker = np.divmod(self.t, self.trial.n)
        views = views_of(self.trial.with_fault())[self.seed_index]
        visible = clock < views.visible[:, worker]
        return np.asarray((self.t < self.t[:, None]).astype(float) - visible)

    # --- weights ---

    @property
    def weighted(self) -> WeightedProblem:
        """The problem, with the worker and the weight of each step."""
        if not isinstance(self.oracle, WeightedProblem):
            raise ProofError("the recursion does not weight its gradients")
        return self.oracle

    @property
    def pi_t(self) -> Array:
        """The weight of each step's gradient, (steps,)."""
        return self.weighted.order.weights

    @cached_property
    def corrected(self) -> Array:
        """The iterate z: v without what the workers have added beyond their shares."""
        return self.virtual + self.lr * self.weighted.correction(self.virtual)

    @cached_property
    def correction_change(self) -> Array:
        """The change of sum_i d_i' grad f_i from v to v', per unit of the step's weight."""
        before = self.weighted.correction(self.virtual, after_step=True)
        after = self.weighted.correction(next_step(self.virtual), after_step=True)
        return np.asarray((after - before) / self.scalar(np.where(self.pi_t, self.pi_t, np.inf)))
