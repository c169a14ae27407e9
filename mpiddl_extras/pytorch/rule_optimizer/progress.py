"""Tell whether the point at which a rule waits within a round is a model that it has trained.

A local step leads downhill, to a new point. SAM probes a point uphill, and SVRG returns to an old
one. Only a sample of the entries is compared.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from zlib import crc32

import numpy as np

from mpiddl.arrays import Array
from mpiddl_extras.rules.runtime.suspending import SuspendingWorker
from mpiddl_extras.rules.runtime.unsent import sample_of


def _sample(v: Array) -> Array:
    return sample_of(np.asarray(v)).astype(np.float64)


class LocalProgress:
    """Follows the steps of one worker."""

    def __init__(self) -> None:
        self.is_at_iterate = False  # whether the last step was a local one, and ended no round
        self._visited: set[int] = set()  # checksums of this round's points
        self._visited_before: set[int] = set()  # and of the last round's

    @contextmanager
    def step(self, worker: SuspendingWorker) -> Iterator[None]:
        """Watch `worker` take its reply, and go on to its next point, in the block."""
        start, gradient = _sample(worker.points[0]), _sample(worker.reply[0])
        self._visited.add(crc32(start))
        self.is_at_iterate = False
        yield
        if not worker.points:
            self._visited_before, self._visited = self._visited, set()
            return

        end = _sample(worker.points[0])
        is_old = crc32(end) in self._visited or crc32(end) in self._visited_before
        looks_unmoved = np.array_equal(end, _sample(worker.state.x))  # as after a sparse step
        with np.errstate(all="ignore"):  # the optimizer reports a model that is not finite
            self.is_at_iterate = looks_unmoved or (not is_old and (end - start) @ gradient <= 0)
