"""Benchmark results and their limits."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import numpy as np

from bench.perfmodel.machine import together

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator


@dataclass(frozen=True)
class Measure:
    """One benchmark result.

    Parameters
    ----------
    what : str
        Name of the benchmark.
    unit : str
        Unit or baseline, printed after the value.
    median, low, high : float
        The median of the repetitions, and their quartiles.
    limit : float or None
        Bound on the median; None if the result is informational.
    at_least : bool
        Whether higher is better, which makes `limit` a lower bound.
    """

    what: str
    unit: str
    median: float
    low: float
    high: float
    limit: float | None = None
    at_least: bool = False

    @property
    def holds(self) -> bool:
        """Whether the median meets the limit; True if there is none."""
        if self.limit is None:
            return True
        return self.median >= self.limit if self.at_least else self.median <= self.limit


def of_repetitions(
    what: str,
    unit: str,
    values: Sequence[float],
    limit: float | None = None,
    *,
    at_least: bool = False,
) -> Measure:
    """Summarize `values`, one per repetition, by their median and quartiles."""
    low, median, high = (float(one) for one in np.quantile(values, (0.25, 0.5, 0.75)))
    return Measure(what, unit, median, low, high, limit, at_least)


def alternate(
    comm: MPICommunicator,
    ways: Mapping[str, Callable[[], object]],
    repetitions: int,
    calls: int = 1,
    reset: Callable[[], object] = lambda: None,
) -> dict[str, Any] | None:
    """Time `calls` calls of each of `ways` in turn, after an untimed `reset`; collective.

    Rank 0 returns the slowest rank's seconds (repetitions,) by name, and the others None.
    """
    taken = np.empty((repetitions + 1, len(ways)))
    for row in taken:
        for column, way in enumerate(ways.values()):
            reset()
            together(comm)  # a barrier
            began = time.perf_counter()
            for _ in range(calls):
                way()
            row[column] = time.perf_counter() - began
    per_rank = comm.gather(taken[1:])  # drop the warm-up
    if per_rank is None:
        return None
    return dict(zip(ways, np.max(per_rank, axis=0).T, strict=True))


def judged(comm: MPICommunicator, ranks: int) -> bool:
    """Return whether limits apply: they assume `ranks` ranks and MPICH."""
    return comm.size == ranks and comm.library.startswith("MPICH")


def best(attempts: Sequence[Sequence[Measure]]) -> list[Measure]:
    """Return the best attempt for each row; kept for compatibility, and used by no command."""
    return [
        (max if same[0].at_least else min)(same, key=lambda one: one.median)
        for same in zip(*attempts, strict=True)
    ]
