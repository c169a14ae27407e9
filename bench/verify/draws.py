"""The random numbers that a library run must use, derived without the library.

If the recursion were given whatever the library drew, a library whose workers share their noise or
their masks would equal it. So this module states the streams again: each has its own key, which
makes them independent, and NumPy supplies the distributions. A run that equals the recursion on
these numbers has the distribution of the runs on which the inequalities are judged.
"""

from dataclasses import dataclass, field
from typing import Any

import numpy as np
from numpy.typing import NDArray

from theory.testbed import Floats, LeastSquares, Problem, algorithms
from theory.testbed.draws import Draws
from theory.testbed.recursions.delayed import arrival_schedules
from theory.testbed.recursions.events import Ints, activation_order, earlier_rounds
from theory.testbed.trial import Trial

# The first entry of a stream's key, as in `mpiddl.arrays.Purpose`.
INITIALIZATION = 0
SAMPLES = 2
NOISE = 3
COMPRESSION = 4
PARTNERS = 7
BUCKET = SHARD = 0  # a trial has one of each


def _stream(seed: int, *key: int) -> np.random.Generator:
    return np.random.Generator(np.random.SFC64(np.random.SeedSequence(seed, spawn_key=key)))


@dataclass(frozen=True, kw_only=True)
class LibraryDraws(Draws):
    """The numbers of the library's run of `trial`, which has a single seed.

    `negative` (T, senders, d) marks the negative entries of the compressors' inputs. For the same
    uniform number, the library rounds up where the recursion rounds toward zero.
    """

    trial: Trial
    negative: NDArray[np.bool_] = field(repr=False)

    def gradients(self, seed: int, oracle: Problem, steps: int, workers: int) -> NDArray[Any]:
        """Return the noise or the sample of every gradient, (steps, workers, ...)."""
        purpose = SAMPLES if isinstance(oracle, LeastSquares) else NOISE
        if self.trial.noise == "frozen":
            keys = [(worker, 0) for worker in range(workers)]
        else:
            keys = self._workers_and_steps(seed, workers)
        drawn = np.stack([oracle.draws(_stream(seed, purpose, *key), 1, 1)[0, 0] for key in keys])
        return drawn.reshape(steps, workers, *drawn.shape[1:])

    def starts(self, seed: int, n: int, d: int) -> Floats:
        """Return the points that `bench.harness.wrappers.PureAveraging` steps to, (n, d)."""
        streams = [_stream(seed, INITIALIZATION, worker) for worker in range(n)]
        return -np.stack([stream.standard_normal(d) for stream in streams])

    def messages(self, seed: int, steps: int, senders: int, d: int) -> Floats:
        """Return numbers (steps, senders, d) with which `compress` makes the library's choices."""
        trial = self.trial
        numbers = np.zeros((steps * senders, d))
        keys = self._workers_and_steps(seed, senders)
        for row, (worker, step) in zip(numbers, keys, strict=True):
            if (step + 1) % trial.H:
                continue  # no message

            sender = () if trial.masks == "shared" else (worker,)
            stream = _stream(seed, COMPRESSION, BUCKET, SHARD, step // trial.H, *sender)
            if trial.compressor == "randk":
                row[stream.choice(d, trial.k, replace=False, shuffle=False)] = 1
            else:
                row[:] = stream.random(d)

        by_step = numbers.reshape(steps, senders, d)
        if trial.compressor == "randk":
            return by_step
        return np.where(self.negative, by_step, 1 - by_step)

    def partners(self, seed: int, worker: int, neighbours: int, rounds: int) -> Ints:
        """Return which of its neighbours `worker` meets in each of its rounds, (rounds,)."""
        return _stream(seed, PARTNERS, worker).integers(neighbours, size=rounds)

    def _workers_and_steps(self, seed: int, columns: int) -> list[tuple[int, int]]:
        """Return the library's worker, and its own step, for the recursion's (T, columns) draws."""
        trial = self.trial
        if trial.algorithm.by_clocks:
            return [(t % trial.n, t // trial.n) for t in range(trial.T)]
        if isinstance(trial.algorithm, algorithms.Server):
            active = arrival_schedules(trial)[0].worker
        elif isinstance(trial.algorithm, algorithms.Pairwise):
            active = activation_order(trial.n, trial.T, trial.speeds, seed)
        else:
            return [(worker, t) for t in range(trial.T) for worker in range(columns)]

        keys = zip(active.tolist(), earlier_rounds(active).tolist(), strict=True)
        return [key for key in keys for _ in range(columns)]  # only the active worker's is used
