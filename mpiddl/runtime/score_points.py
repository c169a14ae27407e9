"""Further points of a simulated curve, at which only the test accuracy is evaluated."""

from collections.abc import Iterable

import numpy as np

from mpiddl.arrays import Array, on_host


class ScorePoints:
    """The `rounds` of these points. All ranks of one simulated run share this object.

    The workers add up their models as they pass a point, so that only the mean is kept.
    """

    def __init__(self, rounds: Iterable[int] = ()) -> None:
        self.rounds = frozenset(rounds)
        self._sums: dict[int, tuple[int, Array]] = {}  # by round: how many models, and their sum

    def add(self, clock: int, x: Array, workers: int) -> Array | None:
        """Add a worker's model x (d,) after round `clock`; return the mean if it was the last."""
        count, total = self._sums.pop(clock, None) or (0, np.zeros(x.size))
        total += on_host(x)
        if count + 1 == workers:
            return (total / workers).astype(x.dtype)
        self._sums[clock] = count + 1, total
        return None
