"""Find out whether all workers have come to one point, although some may never come.

An evaluation is no collective: all workers may evaluate, or rank 0 alone. So a roll call is a
two-phase commit, in which each worker sends its answers to all others:

1. Arrive. A worker sends ARRIVED, and waits for the same from all. It gives up if another is
   ABSENT or known to have gone on, if the call is no longer needed, or after PATIENCE.
2. Vote. It sends ABSENT if it gave up. Otherwise it sends ALL_PRESENT, and waits for all votes.

The workers act together only if every vote is ALL_PRESENT.
"""

import time
from collections import Counter
from collections.abc import Callable
from math import inf

from mpiddl_extras.launch.waits import Owner, Waits

PATIENCE = 20.0  # seconds for a worker that says nothing, since it may wait outside mpiddl
POLL_INTERVAL = 0.001  # seconds
MAX_FAILURES = 2  # in a row, after which a place in the script calls the roll no more
ARRIVED, ALL_PRESENT, ABSENT = range(3)

Occasion = tuple[float, int]  # the progress of training, and the successful calls before
NEVER: Occasion = (inf, 0)


class RollCall:
    """The roll calls of the `workers` of one model; `serve` is called while one waits."""

    def __init__(self, waits: Waits, owner: Owner, workers: int, serve: Callable[[], None]) -> None:
        self.waits = waits
        self.owner = owner
        self.others = workers - 1
        self.serve = serve
        self._answers: Counter[tuple[Occasion, int]] = Counter()
        self._latest: Occasion = (-1, 0)  # that any worker has named
        self._refused: Occasion = (-1, 0)  # the last at which this one missed another
        self._successes = 0
        self._failures: Counter[int] = Counter()  # by call site
        waits.inboxes[owner] = self._receive

    def _receive(self, worker: int, answer: tuple[Occasion, int]) -> None:
        self._answers[answer] += 1
        occasion, _ = answer
        self._latest = max(self._latest, occasion)

    def leave(self) -> None:
        """Tell the others that this worker comes to no further call."""
        self.waits.send(self.owner, (NEVER, ABSENT))

    def have_all_left(self) -> bool:
        """Return whether all other workers are known to have called `leave`."""
        return self._answers[NEVER, ABSENT] == self.others

    def all_present(self, progress: int, site: int, is_needed: Callable[[], bool]) -> bool:
        """Return whether all workers call this at the same `progress`; they all get one result."""
        occasion = progress, self._successes
        if occasion == self._refused or self._failures[site] >= MAX_FAILURES:
            return False

        have_all_arrived = self._arrive(occasion, is_needed)
        is_unanimous = self._vote(occasion, have_all_arrived)

        for answered, answer in list(self._answers):
            if answered <= occasion:
                del self._answers[answered, answer]

        if is_unanimous:
            self._successes += 1
            del self._failures[site]
        else:
            self._refused = occasion
            self._failures[site] += is_needed()
        return is_unanimous

    def _arrive(self, occasion: Occasion, is_needed: Callable[[], bool]) -> bool:
        """Return whether this worker sees all others arrive before it gives up."""
        self.waits.send(self.owner, (occasion, ARRIVED))
        deadline = time.monotonic() + PATIENCE

        def is_hopeless() -> bool:
            has_gone_on = bool(self.waits.held_up()) or self._latest > occasion
            return has_gone_on or not is_needed() or time.monotonic() > deadline

        return self._collect(occasion, ARRIVED, is_hopeless)

    def _vote(self, occasion: Occasion, have_all_arrived: bool) -> bool:
        """Return whether every worker has seen all others arrive."""
        if not have_all_arrived:
            self.waits.send(self.owner, (occasion, ABSENT))
            return False

        # Whoever has arrived will vote, so there is no reason to give up.
        self.waits.send(self.owner, (occasion, ALL_PRESENT))
        return self._collect(occasion, ALL_PRESENT, is_hopeless=lambda: False)

    def _collect(self, occasion: Occasion, answer: int, is_hopeless: Callable[[], bool]) -> bool:
        """Wait for `answer` from all others; return False if it will not come."""
        while True:
            self.waits.read()
            if self._answers[occasion, answer] == self.others:
                return True
            if self._answers[occasion, ABSENT] or is_hopeless():
                return False
            self.serve()
            time.sleep(POLL_INTERVAL)
