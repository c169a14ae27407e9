"""Benchmark results and their limits."""

import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import numpy as np

from bench.perfmodel.machine import barrier

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator


@dataclass(frozen=True)
class Measurement:
    """One benchmark result: the median and the quartiles of its repetitions."""

    label: str
    unit: str  # or the baseline, printed after the value
    median: float
    low: float
    high: float
    limit: float | None = None  # on the median; None if the result is not judged
    at_least: bool = False  # whether higher is better, which makes `limit` a lower bound

    @property
    def holds(self) -> bool:
        """Whether the median meets the limit; True if there is none."""
        if self.limit is None:
            return True
        return self.median >= self.limit if self.at_least else self.median <= self.limit


def summarize(
    label: str,
    unit: str,
    values: Sequence[float],
    limit: float | None = None,
    *,
    at_least: bool = False,
) -> Measurement:
    """Summarize `values`, one per repetition, by their median and quartiles."""
    low, median, high = (float(quartile) for quartile in np.quantile(values, (0.25, 0.5, 0.75)))
    return Measurement(label, unit, median, low, high, limit, at_least)


def time_in_turn(
    comm: MPICommunicator,
    contenders: Mapping[str, Callable[[], object]],
    repetitions: int,
    calls: int = 1,
    reset: Callable[[], object] = lambda: None,
    rendezvous: bool = False,
) -> dict[str, Any] | None:
    """Time `calls` calls of each contender in turn, after an untimed `reset`; collective.

    Ranks start together after a barrier, or after `comm.rendezvous` if `rendezvous` is set. Rank 0
    returns the slowest rank's seconds (repetitions,) by name, and the others None.
    """
    synchronize = comm.rendezvous if rendezvous else lambda: barrier(comm)
    timings = np.empty((repetitions + 1, len(contenders)))
    for row in timings:
        for column, contender in enumerate(contenders.values()):
            reset()
            synchronize()
            began = time.perf_counter()
            for _ in range(calls):
                contender()
            row[column] = time.perf_counter() - began

    per_rank = comm.gather(timings[1:])  # drop the warm-up
    if per_rank is None:
        return None
    return dict(zip(contenders, np.max(per_rank, axis=0).T, strict=True))


def limits_apply(comm: MPICommunicator, ranks: int) -> bool:
    """Return whether limits apply: they assume `ranks` ranks and MPICH."""
    return comm.size == ranks and comm.library.startswith("MPICH")
