"""Straggler models: the time each worker takes to compute a gradient.

| text                                | seconds of one gradient                               |
|-------------------------------------|-------------------------------------------------------|
| `constant:S`                        | S                                                     |
| `slow:S,worker=0,factor=4`          | S, one worker takes `factor` times as long            |
| `lognormal:S,sigma=0.5`             | S on average, log-normal, drawn per gradient          |
| `intermittent:S,chance=0.1,factor=10` | S, or `factor` S with probability `chance`           |

Random times are keyed by (seed, worker, step), so all variants see the same stragglers, under MPI
and in the simulator. There the times only advance the clock; under MPI the worker waits for them
while communication progresses.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from math import exp, inf, isfinite
from typing import Any, Protocol

import numpy as np

from mpiddl.arrays import Array, Purpose, random_stream
from mpiddl.errors import ConfigurationError
from mpiddl.registry import ComponentSpec, Registry, is_number

__all__ = [
    "ComputeTimes",
    "Constant",
    "Intermittent",
    "LogNormal",
    "Slow",
    "StragglerModel",
    "completed_rounds",
    "parse",
    "require_in_range",
    "stragglers",
]


class StragglerModel(Protocol):
    """An immutable straggler model, e.g. ``Slow(1e-3, factor=4)``."""

    def __hash__(self) -> int: ...

    @property
    def mean(self) -> float:
        """The nominal time S of a gradient, in seconds."""

    def seconds(self, seed: int, worker: int, step: int) -> float:
        """Return how long a gradient takes, in seconds."""

    def table(self, random: np.random.Generator, steps: int, workers: int) -> Array:
        """Sample gradient times in seconds, with shape (steps, workers)."""


stragglers: Registry[Any] = Registry("mpiddl.stragglers", "straggler model")
stragglers.example_values = {"mean": "0.001"}


@dataclass(frozen=True)
class ComputeTimes:
    """A seeded straggler model, to pass as `Run.compute_seconds`."""

    model: StragglerModel
    seed: int

    def __call__(self, worker: int, step: int) -> float:
        """Return the gradient time of `worker` at `step`, in seconds."""
        return self.model.seconds(self.seed, worker, step)

    def __str__(self) -> str:
        return str(self.model)


def parse(text: str, seed: int) -> ComputeTimes:
    """Parse a straggler model and seed it; raise ConfigurationError if `text` is invalid.

    >>> seconds = mpiddl.stragglers.parse("slow:1,worker=0,factor=4", seed=0)
    >>> problem = mpiddl.problem("breast_cancer", workers=4)
    >>> job = mpiddl.Run("bsp", problem, rounds=10, compute_seconds=seconds)
    >>> print(mpiddl.simulate(job)[1].train_seconds)  # worker 1 waits for worker 0
    40.0
    """
    return ComputeTimes(stragglers.parse(text), seed)


def require_in_range(
    model: ComponentSpec, what: str, value: object, least: float, most: float
) -> None:
    """Raise ConfigurationError unless the field `what` of `model` is finite, in [least, most]."""
    number = float(value) if is_number(value) else inf  # type: ignore[arg-type]
    if not (least <= number <= most and isfinite(number)):
        raise ConfigurationError(
            f"{model.name} stragglers need {what} in [{least:g}, {most:g}], got {value!r}: write "
            f"for example {EXAMPLES[model.name]}"
        )


EXAMPLES = {
    "constant": "constant:1e-3",
    "slow": "slow:1e-3,worker=0,factor=4",
    "lognormal": "lognormal:1e-3,sigma=0.5",
    "intermittent": "intermittent:1e-3,chance=0.1,factor=10",
}


def completed_rounds(times: ComputeTimes, workers: int, steps: Sequence[int]) -> tuple[int, ...]:
    """Return the number of rounds each worker has completed when the fastest finishes.

    An asynchronous run should stop at a common time. With equal round counts, the slowest worker
    would run its last rounds alone.

    Communication time is ignored. `steps` holds the number of steps in each round. Each count is at
    least 1, for `Run.rounds_per_worker`.
    """
    seconds = np.array([[times(w, step) for step in range(sum(steps))] for w in range(workers)])
    finish = np.cumsum(seconds, axis=1)[:, np.cumsum(steps) - 1]  # completion time of each round
    completed = (finish <= finish[:, -1].min()).sum(axis=1)
    return tuple(int(count) for count in np.maximum(completed, 1))


@stragglers.register("constant")
@dataclass(frozen=True)
class Constant(ComponentSpec):
    """All gradients take `mean` seconds."""

    mean: float

    def __post_init__(self) -> None:
        require_in_range(self, "seconds", self.mean, 0, inf)

    def seconds(self, seed: int, worker: int, step: int) -> float:
        """Return how long a gradient takes, in seconds."""
        return self.mean

    def table(self, random: np.random.Generator, steps: int, workers: int) -> Array:
        """Sample gradient times in seconds, with shape (steps, workers)."""
        return np.full((steps, workers), float(self.mean))


@stragglers.register("intermittent")
@dataclass(frozen=True)
class Intermittent(ComponentSpec):
    """A gradient takes `mean` seconds or, with probability `chance`, `factor` times as long."""

    mean: float
    chance: float = 0.1
    factor: float = 10.0

    def __post_init__(self) -> None:
        require_in_range(self, "seconds", self.mean, 0, inf)
        require_in_range(self, "chance", self.chance, 0, 1)
        require_in_range(self, "factor", self.factor, 1, inf)

    def seconds(self, seed: int, worker: int, step: int) -> float:
        """Return how long a gradient takes, in seconds."""
        delayed = random_stream(seed, Purpose.COMPUTE_TIME, worker, step).random() < self.chance
        return self.mean * (self.factor if delayed else 1.0)

    def table(self, random: np.random.Generator, steps: int, workers: int) -> Array:
        """Sample gradient times in seconds, with shape (steps, workers)."""
        delayed = random.random((steps, workers)) < self.chance
        return np.asarray(self.mean * np.where(delayed, self.factor, 1.0))


@stragglers.register("lognormal")
@dataclass(frozen=True)
class LogNormal(ComponentSpec):
    """Times are log-normal: exp(N(log `mean` - sigma^2 / 2, sigma^2)) seconds."""

    mean: float
    sigma: float = 0.5

    def __post_init__(self) -> None:
        require_in_range(self, "seconds", self.mean, 0, inf)
        require_in_range(self, "sigma", self.sigma, 0, 10)

    def seconds(self, seed: int, worker: int, step: int) -> float:
        """Return how long a gradient takes, in seconds."""
        normal = random_stream(seed, Purpose.COMPUTE_TIME, worker, step).standard_normal()
        return self.mean * float(exp(self.sigma * normal - self.sigma**2 / 2))

    def table(self, random: np.random.Generator, steps: int, workers: int) -> Array:
        """Sample gradient times in seconds, with shape (steps, workers)."""
        normal = random.standard_normal((steps, workers))
        return np.asarray(self.mean * np.exp(self.sigma * normal - self.sigma**2 / 2))


@stragglers.register("slow")
@dataclass(frozen=True)
class Slow(ComponentSpec):
    """Gradients take `mean` seconds, but those of `worker` take `factor` times as long."""

    mean: float
    worker: int = 0
    factor: float = 4.0

    def __post_init__(self) -> None:
        require_in_range(self, "seconds", self.mean, 0, inf)
        require_in_range(self, "worker", self.worker, 0, inf)
        require_in_range(self, "factor", self.factor, 1, inf)
        if type(self.worker) is not int:
            raise ConfigurationError(
                f"the index of the slow worker must be an integer, got {self.worker!r}: write for "
                "example slow:1e-3,worker=1"
            )

    def seconds(self, seed: int, worker: int, step: int) -> float:
        """Return how long a gradient takes, in seconds."""
        return self.mean * (self.factor if worker == self.worker else 1.0)

    def table(self, random: np.random.Generator, steps: int, workers: int) -> Array:
        """Sample gradient times in seconds, with shape (steps, workers)."""
        times = np.full((steps, workers), float(self.mean))
        times[:, self.worker : self.worker + 1] *= self.factor
        return times
