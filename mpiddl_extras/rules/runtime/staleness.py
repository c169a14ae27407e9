"""The past values that `worker.stale` returns in a run, and their delays."""

from collections.abc import Callable, Sequence

import numpy as np

from mpiddl.arrays import Array
from mpiddl_extras.rules.runtime.recording import SAME_READS

DELAYS_STREAM = 0x57A1E  # of random numbers; far from the ranks, which number other streams
Delays = Callable[[int, int, int, int], int]  # of rank, round, call in the round, and limit


def random_delay(seed: int, rank: int, round_number: int, call: int, limit: int) -> int:
    """Return a uniform draw from 0 to `limit`. It depends on nothing but the arguments."""
    generator = np.random.default_rng((seed, DELAYS_STREAM, rank, round_number, call))
    return int(generator.integers(limit + 1))


def repeated_delays(period: Sequence[int]) -> Delays | None:
    """Return the delays that repeat `period` on all workers, within each read's limit, or None."""

    def delay(rank: int, round_number: int, call: int, limit: int) -> int:
        return min(period[round_number % len(period)], limit)

    return delay if period else None


class StaleReads:
    """The stale reads of one worker. Between rounds, `histories` is all that they remember.

    The k-th call of each round has the k-th history, an array with limit + 1 rows. The value of
    round t is in the row t % (limit + 1), and the first value stands for all earlier rounds.
    """

    def __init__(self, rank: int, delays: Delays) -> None:
        self.histories: list[Array] = []
        self._rank = rank
        self._delays = delays
        self._used: list[Array] = []  # the histories of this round's calls so far

    def read(self, value: Array, limit: int, round_number: int) -> Array:
        """Remember `value`, and return a view of what this call got up to `limit` rounds ago."""
        call = len(self._used)
        rows = limit + 1
        if call < len(self.histories):
            history = self.histories[call]
        else:
            history = np.repeat(value[None], rows, axis=0)
        if history.shape != (rows, *value.shape):
            raise ValueError(
                f"worker.stale got the limit {limit} and the shape {value.shape}, after "
                f"{len(history) - 1} and {history.shape[1:]} in the last round; {SAME_READS}"
            )
        self._used.append(history)

        history[round_number % rows] = value
        delay = self._delays(self._rank, round_number, call, limit)
        if not 0 <= delay <= limit:
            raise ValueError(f"a delay must be from 0 to the limit {limit}, got {delay}")
        return history[(round_number - delay) % rows]

    def end_round(self) -> None:
        """Raise ValueError if a call was skipped or added, since it would mix up the histories."""
        if self.histories and len(self._used) != len(self.histories):
            raise ValueError(
                f"the number of calls of worker.stale changed from {len(self.histories)} in one "
                f"round to {len(self._used)} in the next; {SAME_READS}"
            )
        self.histories = self._used
        self._used = []
