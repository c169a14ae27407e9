"""Gather asynchronous workers for an automatic save, without waiting for one that is absent.

Idea    The first worker that is due announces that it is ready, and the others follow after their
        current step. If one does not come in time, the others withdraw and train on. They try again
        after their next step, since it may have waited for them in a collective of the script.
        If that fails too, they try again only once they have heard from it, with twice the
        patience. So a pause delays them only twice.
Safety  A withdrawal may cross the last announcement, so a worker that finds all ready says so,
        with the withdrawals that it knows of. It stops for the save once all have said the same.
Cost    per save, each worker waits for the rest of the slowest worker's current step
"""

from math import isinf
from typing import Any

from mpiddl.comm.engine import Task
from mpiddl.runtime.coordinator import PASSIVE, SAVE, Coordinator
from mpiddl.variant import Variant

PATIENCE = 0.25  # seconds of the first attempt; longer than most steps, and a small loss per pause
TRIES = 2  # with the same patience, in adjacent steps


def keeps_own_pace(variant: Variant) -> bool:
    """Return whether the workers' numbers of steps can drift apart without bound."""
    staleness = variant.sync.staleness
    return variant.timing_dependent and (not staleness or isinf(staleness))


class Gathering:
    """One rank's view of the workers' attempts to meet, and a worker's own attempts."""

    def __init__(self, coordinator: Coordinator) -> None:
        self.coordinator = coordinator
        self.core = coordinator.core
        self.is_requested = False  # whether a worker has been ready since the last save
        self.ready: dict[int, list[int] | None] = {}  # with its `withdrawals`, once it has agreed
        self.withdrawals = [0] * self.core.workers
        self.absent: set[int] = set()  # the workers that this one has waited for in vain
        self.timeouts = 0  # since the last save
        coordinator.observer = self._handle

    def attempt(self, is_due: bool, signal: int = 0) -> Task[bool]:
        """Return whether to save now: a worker is due, and all are between two steps."""
        yield None  # receive the announcements that have arrived
        stops = self.coordinator.stops.values()
        if self._has_begun() or (signal and any(stop.action == SAVE for stop in stops)):
            return True
        if not (is_due or signal or self.is_requested) or self.absent or self._is_blocked():
            return False

        # Patience differs by rank, or two workers of two trainers could always miss each other.
        comm = self.core.comm
        patience = PATIENCE * 2 ** (self.timeouts // TRIES)
        deadline = comm.now() + patience * (1 + comm.rank / comm.size)
        self.coordinator.announce("ready", self.core.clock)
        yield lambda: not self._missing() or self._is_blocked() or comm.now() > deadline

        if not self._missing():
            known = list(self.withdrawals)
            self.coordinator.announce("agreed", known)
            yield lambda: self._all_agree() or self._has_begun() or self.withdrawals != known
        elif not self._is_blocked():
            self.timeouts += 1
            if self.timeouts % TRIES == 0:
                self.absent = self._missing()

        if self._all_agree() or self._has_begun():
            return True
        self.coordinator.announce("withdrawn", None)
        return False

    def _handle(self, source: int, kind: str, content: Any) -> None:
        if kind == "ready":
            self.coordinator.set_limits({source: content})  # no worker may need it to end a step
            self.ready[source] = None
            self.absent.discard(source)
            self.is_requested = True
        elif kind == "agreed":
            self.ready[source] = content
        elif kind == "withdrawn":
            self.coordinator.set_limits({source: self.core.recorder.worker_rounds[source]})
            del self.ready[source]
            self.withdrawals[source] += 1
        elif kind == "stop":
            self.ready.pop(source, None)
            self.absent.discard(source)
            if self.coordinator.stops[source].action == SAVE:
                self.is_requested = False
                self.timeouts = 0

    def _missing(self) -> set[int]:
        stops = self.coordinator.stops
        passive = {worker for worker, stop in stops.items() if stop.action in PASSIVE}
        return set(range(self.core.workers)) - self.ready.keys() - passive

    def _all_agree(self) -> bool:
        have_agreed = all(known == self.withdrawals for known in self.ready.values())
        return have_agreed and not self._missing()

    def _is_blocked(self) -> bool:
        """Return whether a worker has stopped, and waits for this one to do the same."""
        return any(stop.action not in PASSIVE for stop in self.coordinator.stops.values())

    def _has_begun(self) -> bool:
        """Return whether another worker has stopped for the automatic save."""
        stops = self.coordinator.stops.values()
        return any(stop.action == SAVE and stop.optional for stop in stops)
