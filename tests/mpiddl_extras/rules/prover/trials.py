"""Runs of a rule on hard members of the class, which test a proved bound without its mathematics.

The losses have the curvatures mu and L only, which are the extreme ones, and may switch between
them at a kink. Their optimum is 0, and the runs start at the distance 1 from it.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterator
from dataclasses import dataclass, replace
from itertools import islice

import numpy as np

from mpiddl_extras.rules.analysis.interpreter import convert_state, execute
from mpiddl_extras.rules.runtime.program import INITIAL_LAYOUT, Key, Operation
from mpiddl_extras.rules.runtime.recording import MAX_DELAY
from mpiddl_extras.rules.runtime.tracing import Rule
from theory.communication.basic_compressors import top_k_mask
from theory.curves.algorithm import Array

DIMENSION = 4
PROBLEMS = 20
FLAT_SHARES = (1, 0, 0.8, 0.5, 0.2)  # of the directions that have the curvature mu
SEED = 0


@dataclass(frozen=True)
class Trial:
    """The constants of the problems. A curvature changes where a coordinate exceeds `kink`."""

    workers: int
    L: float
    mu: float
    sigma: float = 0
    zeta: float = 0
    kink: float = np.inf
    runs: int = 1


class Oracle(ABC):
    """Answers a rule's calls. Arrays have the shape (workers, problems, runs, dimension)."""

    def __init__(self, workers: int, sigma: float, rule_dimension: int) -> None:
        self.workers = workers
        self.sigma = sigma
        self.rule_dimension = rule_dimension
        self.rng = np.random.default_rng(SEED)
        self.is_sampled: Array = None
        self.delays: Array = None
        self.round = 0

    @abstractmethod
    def gradients(self, x: Array) -> Array:
        """Return each worker's exact gradient at x."""

    def apply(self, operation: Operation, v: Array) -> Array:
        """Return the result of a gradient, a sample, a stale read or a compression."""
        if operation.kind == "grad":
            gradients = self.gradients(v)
            return gradients + self.sigma / np.sqrt(DIMENSION) * self._signs(gradients.shape)

        # The vectors of one sample or stale read come one by one. The first draws for all.
        if operation.kind == "sample":
            if operation.option.sources[0] in operation.terms:
                ranks = self.rng.random((self.workers, *v.shape[1:3], 1)).argsort(axis=0)
                self.is_sampled = ranks < operation.option.size
            return self.is_sampled * v
        if operation.kind == "missed":
            age = operation.option.sources.index(*operation.terms)
            if age == 0:
                self.delays = self._next_delays(len(operation.option.sources), v.shape[1:3])
            return (self.delays > age) * v

        # An unbiased compressor has a constant omega. Any other is top-k.
        omega = operation.option.constants(self.rule_dimension).get("omega")
        if omega is None:
            return v * top_k_mask(v, operation.option.entries_kept(DIMENSION))
        return v * (1 + np.sqrt(omega) * self._signs(v.shape))  # the largest variance allowed

    def _next_delays(self, limit: int, shape: tuple[int, ...]) -> Array:
        """Return random delays, a sawtooth and the longest delay, for the problems in turn."""
        delays = self.rng.integers(limit + 1, size=(self.workers, *shape, 1))
        delays[:, 1::3] = min(self.round % (2 * limit), limit)
        delays[:, 2::3] = limit
        return delays

    def _signs(self, shape: tuple[int, ...]) -> Array:
        return self.rng.integers(2, size=shape) * 2 - 1


class _StronglyConvex(Oracle):
    def __init__(self, trial: Trial, rule_dimension: int) -> None:
        super().__init__(trial.workers, trial.sigma, rule_dimension)
        self.kink = trial.kink
        shape = trial.workers, PROBLEMS, 1, DIMENSION

        # The curvatures within and beyond the kink, along axes that are mostly rotated.
        is_flat = self.rng.random((2, *shape)) < np.resize(FLAT_SHARES, PROBLEMS)[:, None, None]
        self.inner, self.outer = np.where(is_flat, trial.mu, trial.L)
        self.axes = np.linalg.qr(self.rng.normal(size=(*shape[:2], DIMENSION, DIMENSION)))[0]
        self.axes[:, ::3] = np.eye(DIMENSION)

        # The gradients at the optimum have the mean 0 and the mean square zeta².
        b = self.rng.normal(size=shape)
        b[:, ::2] = np.where(is_flat[0], 1, -1)[:, ::2] + b[:, ::2] / 1000  # the largest bias
        b -= b.mean(axis=0)
        self.b = b * trial.zeta / np.sqrt(_mean_square(b))[..., None].clip(np.finfo(float).tiny)

        x0 = self.rng.normal(size=(1, *shape[1:])).repeat(trial.runs, axis=2)
        self.x0 = x0 / np.linalg.norm(x0, axis=-1, keepdims=True)

    def gradients(self, x: Array) -> Array:
        z = x @ self.axes
        near = z.clip(-self.kink, self.kink)
        return (self.inner * near + self.outer * (z - near)) @ self.axes.mT + self.b


def states(rule: Rule, oracle: Oracle, x0: Array, step_size: float) -> Iterator[dict[Key, Array]]:
    """Yield the state before each round, by name. A shared value has one row for all workers."""
    state = x0
    layout = INITIAL_LAYOUT
    n = oracle.workers
    rule = replace(rule, max_delay=MAX_DELAY)
    for branches in rule.rounds(n, step_size, rule.equal_from(n, step_size)):
        yield {name: state[place] for name, place in layout.items()}
        state = convert_state(branches[0].program, state, layout)
        layout = branches[0].program.state

        # All branches are computed, and each run takes that of its own coins.
        probabilities = [branch.probability for branch in branches]
        taken = oracle.rng.choice(len(branches), (*state.shape[1:3], 1), p=probabilities)
        outcomes = [execute(branch.program, state, oracle.apply) for branch in branches]
        state = np.choose(taken, outcomes) if len(outcomes) > 1 else outcomes[0]
        oracle.round += 1


def squared_distances(rule: Rule, trial: Trial, step_size: float, rounds: int) -> Array:
    """Return mean_i |x_i - x*|² after each round, as (rounds, problems, runs)."""
    losses = _StronglyConvex(trial, rule.dimension)
    after_rounds = islice(states(rule, losses, losses.x0, step_size), 1, rounds + 1)
    return np.array([_mean_square(state["x"]) for state in after_rounds])


def _mean_square(vectors: Array) -> Array:
    return (vectors**2).sum(axis=-1).mean(axis=0)
