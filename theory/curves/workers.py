"""The workers of the NumPy reference implementation: their models, local steps and snapshots.

A round is a worker's steps between two exchanges. The inner optimizer takes these steps; the outer
one applies the result of an exchange.
"""

from collections.abc import Callable, Generator, Sequence
from typing import Any, TypeAlias

import numpy as np

from theory.curves.algorithm import Algorithm, Array, Block
from theory.curves.channels import Senders
from theory.curves.draws import Draws, Link
from theory.curves.objective import Objective
from theory.curves.optimizers import OptimizerState

ALL = slice(None)
Rule: TypeAlias = Generator[None, None, None]
"""An update rule for one block. It yields while it needs something that is not yet computed."""
Observer: TypeAlias = Callable[[int, Array, Array], None]
"""Called with the step, the models and the gradients (n, S, d) of a synchronous algorithm."""


class Workers:
    """The state of n workers in S runs.

    An update rule `take`s a worker's update and later `give`s it the model for its next round. A
    worker that has been given every block computes that round.

    `x` (n, S, d) holds the models at the start of each worker's `round`. `updates` are not yet
    taken: the sum of the inner optimizer's steps, or without one the mean gradient. `snapshots`
    (points, n, S, d) and `server_snapshots` (points, S, d) hold the models at the rounds `points`.
    `events` counts progress, to detect an order that cannot be followed.
    """

    def __init__(
        self,
        algorithm: Algorithm,
        objective: Objective,
        draws: Draws,
        points: Sequence[int],
        observer: Observer | None = None,
    ) -> None:
        self.algorithm, self.objective, self.draws = algorithm, objective, draws
        self.n, self.rounds, self.observer = algorithm.n, points[-1], observer
        self.x = np.tile(objective.x0, (self.n, draws.runs, 1))
        self.updates = np.zeros_like(self.x)
        self.round, self.events = np.full(self.n, -1), 0
        self.snapshots = np.empty((len(points), *self.x.shape))
        self.server_snapshots = np.tile(objective.x0, (len(points), draws.runs, 1))
        self._index = {point: k for k, point in enumerate(points)}
        self._points, self._saved = np.array([*points, self.rounds + 1]), np.zeros(self.n, int)
        self._next = np.zeros((len(algorithm.blocks), self.n), int)
        self._starts = algorithm.starts(self.rounds)
        self._inner = OptimizerState(algorithm.inner, self.x.shape) if algorithm.inner else None

    def start(self, block: Block) -> Array:
        """Return the initial model (S, size) of a block."""
        return np.tile(self.objective.x0[block.span], (self.draws.runs, 1))

    def outer(self, like: Array) -> OptimizerState:
        """Return a new outer optimizer."""
        return OptimizerState(self.algorithm.outer, like.shape)

    def senders(self, block: Block, number: int = 0, start: Array | None = None) -> Senders:
        """Return the workers' ends of link `number` of a block; references begin at `start`."""
        start = np.zeros(block.size) if start is None else start
        link = Link(block.bucket, number, block.shapes * (start.size // block.size))
        return Senders(self.algorithm.up, link, np.arange(self.n), start, self.draws)

    def take(self, block: Block, who: Any, t: Any) -> Generator[None, None, Array]:
        """Wait until the workers `who` have computed round t, and return their updates."""
        one = isinstance(who, int)
        while self.round[who] < t if one else (self.round[who] < t).any():
            yield
        update = self.updates[who, :, block.span].copy()
        self.updates[who, :, block.span] = 0
        self.events += 1
        return update

    def give(self, block: Block, who: Any, t: Any, x: Array) -> None:
        """Set the model with which the workers `who` start round t."""
        self.x[who, :, block.span] = x
        self._next[block.number, who] = t
        self.events += 1

    def record(self, block: Block, t: int, x: Array) -> None:
        """Record a server's model after t rounds."""
        if t in self._index:
            self.server_snapshots[self._index[t], :, block.span] = x

    def compute(self) -> None:
        """Compute the next round of all workers that have their model."""
        rounds = self._next.min(axis=0)
        while (due := (self._points[self._saved] <= rounds).nonzero()[0]).size:
            self.snapshots[self._saved[due], due] = self.x[due]
            self._saved[due] += 1
        ready = ((rounds > self.round) & (rounds < self.rounds)).nonzero()[0]
        if not ready.size:
            return
        steps = self._starts[rounds[ready] + 1] - self._starts[rounds[ready]]
        ready = ready[steps == steps[0]]  # any others follow in the next call
        self._local_steps(ready, self._starts[rounds[ready]], int(steps[0]))
        self.round[ready] = rounds[ready]
        self.events += 1

    def _local_steps(self, workers: Array, first: Array, steps: int) -> None:
        who = ALL if len(workers) == self.n else workers
        x = start = self.x[who]
        for h in range(steps):
            g = self.objective.stochastic(x, workers, first + h, self.draws)
            if self.observer is not None:
                self.observer(int(first[0]) + h, x, g)
            if self._inner is None:
                self.updates[who] += g if steps == 1 else g / steps
            else:
                x = x - self._inner.step(g, first[:, None, None] + h, who)
        if self._inner is not None:
            self.updates[who] += start - x
