"""One model that holds thousands of one-dimensional problems, one in each entry.

Averaging, gossip and random-k treat all entries alike, so an entry behaves as it would in a run of
its own. The library's step size is 1, and each entry multiplies its gradient by its own step size.
So one run covers three classes of losses, two terms of a rate, all step sizes and all samples.

In an entry, worker i has the stochastic gradient

    g_i(x) = f'(x) + c_i (zeta + spread clip(x, 1)) + sigma N(0, 1)

where c_i is 1 for the first half of the workers, and -1 for the others. They differ in slope by
zeta, so they drift apart. They also differ in curvature, so their drifts do not cancel.
"""

from collections.abc import Iterator, Sequence
from functools import lru_cache
from math import sqrt
from typing import NamedTuple

import numpy as np

from bench.output.schema import CONVEX, NONCONVEX, STRONGLY_CONVEX
from mpiddl.arrays import Array
from mpiddl.layout import Layout
from mpiddl.problems import GRAD_READY, PARAMS_NEEDED, Event
from mpiddl.problems.base import BaseProblem

# What causes a term of a rate: gradient noise, data that differ, or the initial error.
NOISE = "noise"
DRIFT = "drift"
START = "start"
BOUND = "bound"  # all three at once, in a run that is held against a bound

INITIAL_POINT = 1.5  # where the nonconvex loss is concave, and the convex one is linear
BOUND_START = 1.2  # there too; from further away, the asynchronous bounds would need longer runs
SMALL_CURVATURE = 1 / 4  # mu, where the error falls exponentially; the largest curvature is 1
QUADRATIC_RADIUS = 1e6  # the quadratic is linear beyond this, so no step size overflows
CACHED_DRAWS = 8  # all that one of 128 workers needs; the next worker needs most of them again


class Shape(NamedTuple):
    """A loss with the derivative inner clip(x, 1) + outer clip(x, radius)."""

    inner: float
    outer: float
    radius: float


SHAPES = {
    NONCONVEX: Shape(inner=1.5, outer=-0.5, radius=2.0),  # `theory.curves.hard_function`
    CONVEX: Shape(inner=1.0, outer=0.0, radius=1.0),  # Huber's loss
    STRONGLY_CONVEX: Shape(inner=0.0, outer=1.0, radius=QUADRATIC_RADIUS),
}


class Block(NamedTuple):
    """The entries that isolate one term on one class of losses: `samples` for each step size."""

    losses: str
    cause: str
    step_sizes: tuple[float, ...]
    samples: int
    sigma: float = 0.0
    zeta: float = 0.0
    spread: float = 0.0

    @property
    def size(self) -> int:
        """The number of entries."""
        return len(self.step_sizes) * self.samples

    def constants(self) -> dict[str, Array]:
        """Return the constants of each entry, as arrays (size,)."""
        inner, outer, radius = SHAPES[self.losses]
        sample = np.arange(self.samples)
        curvature = np.ones(self.samples)
        start = INITIAL_POINT

        # Pairs of samples have opposite noise and slopes, which cancels much of the scatter.
        sign = (-1.0) ** sample
        noise_index = sample // 2

        if self.cause == BOUND:
            start = BOUND_START
        elif self.losses == STRONGLY_CONVEX and self.cause == START:
            curvature[1::2] = SMALL_CURVATURE  # one entry limits the step size, the other the rate
        elif self.losses == STRONGLY_CONVEX:
            start = 0.0  # at the optimum, so that no exponential term remains
            noise_index = sample  # there, opposite noise would give the same error twice

        by_sample: dict[str, Array | float] = {
            "step_size": np.array(self.step_sizes)[:, None],
            "start": start,
            "inner": inner,
            "outer": outer * curvature,
            "radius": radius,
            "spread": self.spread * curvature,
            "zeta": self.zeta * sign,
            "sigma": self.sigma * sign,
            "noise_index": noise_index,
        }
        shape = len(self.step_sizes), self.samples
        return {name: np.broadcast_to(value, shape).ravel() for name, value in by_sample.items()}


@lru_cache(maxsize=CACHED_DRAWS)
def _standard_normal(stream: int, shape: tuple[int, int], seed: int) -> Array:
    """Return the numbers of a random stream, read-only since workers and runs share them."""
    numbers = np.random.default_rng([seed, stream]).standard_normal(shape, np.float32)
    numbers.flags.writeable = False
    return numbers


def worker_noise(worker: int, workers: int, shape: tuple[int, int], seed: int) -> Array:
    """Return standard normal numbers, which are independent between workers.

    Their sum over the n workers, divided by sqrt(n), is the same for every n. So runs on different
    numbers of workers scatter alike, and the ratio of their errors scatters little. That sum is
    drawn first. It is then split between the two halves of the workers, and so on down to `worker`.
    """
    noise = _standard_normal(0, shape, seed)
    first = 0
    end = workers
    while end - first > 1:
        middle = (first + end) // 2
        lower_share = (middle - first) / (end - first)
        difference = _standard_normal(middle, shape, seed)
        if worker < middle:
            noise = sqrt(lower_share) * noise + sqrt(1 - lower_share) * difference
            end = middle
        else:
            noise = sqrt(1 - lower_share) * noise - sqrt(lower_share) * difference
            first = middle
    return noise


class PackedProblem(BaseProblem):
    """All `blocks` as one model, which records where this process takes its gradients.

    `models` (steps, 1, d) has the sum of the workers' models at each step. With `by_worker`, it is
    (steps, workers, d). `step_scale` multiplies all step sizes.
    """

    optimum = None
    _counts_as_builtin = True  # it keeps no state across a pause, so needs no copy or replay

    def __init__(
        self,
        blocks: Sequence[Block],
        *,
        workers: int,
        steps: int,
        seed: int,
        by_worker: bool = False,
        step_scale: float = 1.0,
    ) -> None:
        size = sum(block.size for block in blocks)
        super().__init__("packed", workers, seed, Layout(("x",), ((size,),)), np.float64)
        self.models = np.zeros((steps, workers if by_worker else 1, size))

        by_block = [block.constants() for block in blocks]
        entries = {name: np.concatenate([part[name] for part in by_block]) for name in by_block[0]}
        step_size = step_scale * entries["step_size"]
        self._start = entries["start"]
        self._limits = -entries["radius"], entries["radius"]
        self._outer = step_size * entries["outer"]
        self._inner = [step_size * (entries["inner"] + c * entries["spread"]) for c in (1, -1)]
        self._shift = [step_size * c * entries["zeta"] for c in (1, -1)]

        self._sigma = step_size * entries["sigma"]
        self._has_noise = bool(self._sigma.any())
        self._noise_index = entries["noise_index"]
        self._noise_shape = steps, max(block.samples for block in blocks)
        self._noise: dict[int, Array] = {}  # of the workers of this process

    def start(self) -> Array:
        """Return the initial model (d,)."""
        return self._start.copy()

    def batch(self, worker: int, step: int) -> tuple[int, int]:
        """Return what selects the noise."""
        return worker, step

    def gradient(self, x: Array, batch: tuple[int, int], out: Array) -> Iterator[tuple[Event, int]]:
        """Write g_i at `x`, times each entry's step size, into `out`; the model has one layer."""
        worker, step = batch
        half = 2 * worker // self.workers
        lower, upper = self._limits

        yield PARAMS_NEEDED, 0
        self.models[step, worker % self.models.shape[1]] += x

        np.multiply(self._inner[half], x.clip(-1.0, 1.0), out=out)
        out += self._outer * np.minimum(np.maximum(x, lower), upper)
        out += self._shift[half]
        if self._has_noise:
            out += self._sigma * self._noise_of(worker)[step].take(self._noise_index, mode="clip")
        yield GRAD_READY, 0

    def _noise_of(self, worker: int) -> Array:
        if worker not in self._noise:
            self._noise[worker] = worker_noise(worker, self.workers, self._noise_shape, self.seed)
        return self._noise[worker]
