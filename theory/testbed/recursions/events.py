"""Discrete-event model of the arrival order and delays at a parameter server.

Each of n workers repeatedly reads the model, computes a gradient and pushes it. With staleness s, a
worker that has pushed c gradients (its clock) may start another once all have pushed c - s. The
delay of a push is the number of updates applied since its read. The schedule depends only on
computation times, never on gradient values.
"""

import heapq
from collections.abc import Callable
from dataclasses import dataclass
from functools import cached_property, lru_cache

import numpy as np
from numpy.typing import NDArray

from theory.common import choices

type Ints = NDArray[np.int64]
type Durations = Callable[[int, int], float]  # (worker, clock) -> compute time in seconds


@dataclass(frozen=True)
class Delays:
    """Delay statistics: maximum delay, maximum number of gradients in flight, and mean delay."""

    max_delay: int
    concurrency: int
    mean: float

    @classmethod
    def of(cls, delays: Ints) -> Delays:
        """Summarize delays (T,), the number of updates between each read and its push."""
        steps = np.arange(delays.size)
        reads_per_step = np.bincount(steps - delays, minlength=delays.size)
        in_flight = np.cumsum(reads_per_step) - steps - 1
        return cls(int(delays.max()), int(in_flight.max()), float(delays.mean()))


@dataclass(frozen=True)
class Arrivals:
    """T pushes in the order in which the server applied them."""

    worker: Ints  # (T,)
    read: Ints  # (T,), the number of updates in the model that the worker had read

    @cached_property
    def delays(self) -> Ints:
        """Pushes between the read and the push, (T,)."""
        return np.arange(self.read.size) - self.read


def simulate_arrivals(
    n: int, steps: int, staleness: float, durations: Durations, clocks: float = np.inf
) -> Arrivals:
    """Return the first `steps` pushes of n workers, breaking ties by worker index.

    `staleness` is infinite for ASP, `durations` are positive, and a worker pushes at most `clocks`
    times.
    """
    clock_of = [0] * n
    read = [0] * n
    waiting = set(range(n))
    running = list[tuple[float, int]]()  # a heap of (finish time, worker)
    pushes: list[tuple[int, int]] = []
    now = 0.0

    while len(pushes) < steps:
        # Every waiting worker that is not too far ahead reads the model and starts.
        slowest = min(clock_of)
        for worker in sorted(waiting):
            if clock_of[worker] - slowest <= staleness:
                waiting.remove(worker)
                read[worker] = len(pushes)
                heapq.heappush(running, (now + durations(worker, clock_of[worker]), worker))

        # The first to finish pushes.
        now, worker = heapq.heappop(running)
        pushes.append((worker, read[worker]))
        clock_of[worker] += 1
        if clock_of[worker] < clocks:
            waiting.add(worker)

    workers, reads = np.array(pushes, dtype=np.int64).T
    return Arrivals(workers, reads)


def _exponential_times(n: int, seed: int) -> Durations:
    """Independent, exponentially distributed computation times."""
    return lambda worker, clock: _draw("exponential", (), seed, worker, clock)


def _one_straggler(n: int, seed: int) -> Durations:
    """Computation times with 10% jitter; the last of several workers is 20 times slower."""

    def durations(worker: int, clock: int) -> float:
        slowdown = 20.0 if 0 < worker == n - 1 else 1.0
        return slowdown * _draw("uniform", (0.9, 1.1), seed, worker, clock)

    return durations


@lru_cache(maxsize=1 << 16)  # seeding is slow, and trials share their seeds
def _draw(distribution: str, parameters: tuple[float, ...], *key: int) -> float:
    return float(getattr(np.random.default_rng([2, *key]), distribution)(*parameters))


SPEED_MODELS: dict[str, Callable[[int, int], Durations]] = {
    choices.EQUAL_SPEEDS: lambda n, seed: lambda worker, clock: 1.0,
    "random": _exponential_times,
    choices.ONE_STRAGGLER: _one_straggler,
}
"""Worker speed models: each maps (number of workers, seed) to reproducible computation times."""


@lru_cache(maxsize=1 << 10)  # trials share their schedules
def seeded_arrivals(
    n: int, steps: int, staleness: float, speeds: str, seed: int, clocks: float = np.inf
) -> Arrivals:
    """Return `simulate_arrivals` for the model `speeds` of `SPEED_MODELS`. Do not modify it."""
    if speeds == choices.EQUAL_SPEEDS and seed:  # all seeds have one schedule
        return seeded_arrivals(n, steps, staleness, speeds, 0, clocks)
    return simulate_arrivals(n, steps, staleness, SPEED_MODELS[speeds](n, seed), clocks)


def activation_probabilities(n: int, speeds: str) -> NDArray[np.float64]:
    """Return each worker's probability of being the active one in a step, (n,)."""
    return np.eye(n)[0] if speeds == choices.ONLY_WORKER_0 else np.full(n, 1 / n)


def activation_order(n: int, steps: int, speeds: str, seed: int) -> Ints:
    """Return the active worker of every step, (steps,)."""
    return np.random.default_rng([seed, 4]).choice(n, steps, p=activation_probabilities(n, speeds))


def earlier_rounds(worker: Ints) -> Ints:
    """Return how often the worker of each step (T,) has appeared before that step, (T,)."""
    appearances = np.cumsum(worker[:, None] == np.arange(worker.max() + 1), axis=0)
    return np.asarray(appearances[np.arange(worker.size), worker] - 1)
