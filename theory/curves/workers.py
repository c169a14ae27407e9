"""The workers of the NumPy reference implementation: their models, local steps and snapshots."""

from collections.abc import Callable, Generator, Sequence
from typing import Any

import numpy as np

from theory.curves.algorithm import Algorithm, Array, Block
from theory.curves.channels import BatchedChannel
from theory.curves.draws import Draws, StreamId
from theory.curves.objective import Objective
from theory.curves.optimizers import OptimizerState

ALL = slice(None)
type UpdateRule = Generator[None]
"""An update rule for one block. It yields while it needs something that is not yet computed."""
type Observer = Callable[[int, Array, Array], None]
"""Called with the step, the models and the gradients (n, S, d) of a synchronous algorithm."""


class Workers:
    """The state of n workers in S runs.

    An update rule pops a worker's update and later sets the model for its next round. A worker
    computes that round once every block of its model is set.

    `x` (n, S, d) holds the models at the start of each worker's `round`. `updates` are not yet
    popped: the sum of the inner optimizer's steps, or without one the mean gradient. `snapshots`
    (points, n, S, d) and `server_snapshots` (points, S, d) hold the models at the rounds `points`.
    `progress` counts events, to detect an order that cannot be replayed.
    """

    def __init__(
        self,
        algorithm: Algorithm,
        objective: Objective,
        draws: Draws,
        points: Sequence[int],
        observer: Observer | None = None,
    ) -> None:
        self.algorithm = algorithm
        self.objective = objective
        self.draws = draws
        self.n = algorithm.n
        self.rounds = points[-1]
        self.observer = observer

        self.x = np.tile(objective.x0, (self.n, draws.runs, 1))
        self.updates = np.zeros_like(self.x)
        self.round = np.full(self.n, -1)
        self.progress = 0

        self.snapshots = np.empty((len(points), *self.x.shape))
        self.server_snapshots = np.tile(objective.x0, (len(points), draws.runs, 1))
        self._index = {point: k for k, point in enumerate(points)}
        self._points = np.array([*points, self.rounds + 1])  # the last is never reached
        self._num_snapshots = np.zeros(self.n, int)

        self._next_round = np.zeros((len(algorithm.blocks), self.n), int)
        self._starts = algorithm.round_starts(self.rounds)
        self._inner = OptimizerState(algorithm.inner, self.x.shape) if algorithm.inner else None

    def initial_model(self, block: Block) -> Array:
        """Return the initial model (S, size) of a block."""
        return np.tile(self.objective.x0[block.span], (self.draws.runs, 1))

    def make_outer(self, like: Array) -> OptimizerState:
        """Return a new outer optimizer."""
        return OptimizerState(self.algorithm.outer, like.shape)

    def make_uplink(
        self, block: Block, number: int = 0, reference: Array | None = None
    ) -> BatchedChannel:
        """Return the workers' channel for stream `number` of a block."""
        reference = np.zeros(block.size) if reference is None else reference
        stream = StreamId(block.bucket, number, block.shapes * (reference.size // block.size))
        ranks = np.arange(self.algorithm.senders)
        return BatchedChannel(self.algorithm.uplink, stream, ranks, reference, self.draws)

    def pop_update(self, block: Block, index: Any, t: Any) -> Generator[None, None, Array]:
        """Wait until the workers at `index` have computed round t, and return their updates."""
        is_single = isinstance(index, int)
        while self.round[index] < t if is_single else (self.round[index] < t).any():
            yield
        update = self.updates[index, :, block.span].copy()
        self.updates[index, :, block.span] = 0
        self.progress += 1
        return update

    def set_model(self, block: Block, index: Any, t: Any, x: Array) -> None:
        """Set the model with which the workers at `index` start round t."""
        self.x[index, :, block.span] = x
        self._next_round[block.number, index] = t
        self.progress += 1

    def snapshot_server(self, block: Block, t: int, x: Array) -> None:
        """Record a server's model after t rounds."""
        if t in self._index:
            self.server_snapshots[self._index[t], :, block.span] = x

    def compute(self) -> None:
        """Compute the next round of all workers that have their model."""
        rounds = self._next_round.min(axis=0)

        # Take the snapshots that are due. A worker that skipped rounds may owe several.
        while (due := (self._points[self._num_snapshots] <= rounds).nonzero()[0]).size:
            self.snapshots[self._num_snapshots[due], due] = self.x[due]
            self._num_snapshots[due] += 1

        # Workers compute together if their rounds have equally many steps.
        ready = ((rounds > self.round) & (rounds < self.rounds)).nonzero()[0]
        if not ready.size:
            return
        steps = self._starts[rounds[ready] + 1] - self._starts[rounds[ready]]
        ready = ready[steps == steps[0]]  # any others follow in the next call
        self._local_steps(ready, self._starts[rounds[ready]], int(steps[0]))
        self.round[ready] = rounds[ready]
        self.progress += 1

    def _local_steps(self, workers: Array, first: Array, steps: int) -> None:
        """Add one round to the `updates` of `workers`; `first` has each one's first step number."""
        index = ALL if len(workers) == self.n else workers
        if self.algorithm.options.get("backup"):
            self.updates[index] = 0  # drops what was computed for a server's closed round

        x = start = self.x[index]
        for h in range(steps):
            g = self.objective.stochastic(x, workers, first + h, self.draws)
            if self.observer is not None:
                self.observer(int(first[0]) + h, x, g)
            if self._inner is None:
                self.updates[index] += g if steps == 1 else g / steps
            else:
                x = x - self._inner.step(g, first[:, None, None] + h, index)
        if self._inner is not None:
            self.updates[index] += start - x
