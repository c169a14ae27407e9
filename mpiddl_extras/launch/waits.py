"""Find workers that wait for each other, by proof and not by a timeout.

Idea    Every wait is the next of a numbered sequence, its *channel*: the collectives of a group,
        or the rounds of a model. A worker that has waited for a moment tells the others where, and
        how many waits of each channel it has entered. If each of two workers is in a wait that the
        other has not entered, neither can go on. A slow worker is in no wait, so is never stopped.
Remedy  If one of the two has only skipped steps, it catches up. If one holds a signal handler
        back, that runs. Otherwise both raise an error with the two places.
Cost    n - 1 short messages for each wait longer than `DELAY`

A rank that waits in `recv`, or outside `torch.distributed`, is found only by the group's timeout.
"""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import count
from math import inf
from typing import Any, NamedTuple

from mpi4py import MPI

from mpiddl.comm.guard import duplicate
from mpiddl.comm.probes import try_receive
from mpiddl.errors import ConfigurationError, Timeout
from mpiddl_extras.launch.places import script_line
from mpiddl_extras.pytorch import handlers

DELAY = 0.25  # seconds of waiting before the others are told
WORKERS_PER_DELAY = 64  # larger jobs wait longer, which bounds the rate of messages
SETTLING_TIME = 2.0  # seconds before a deadlock is an error; a signal reaches all ranks in less
READ_EVERY = 64  # waits; a worker that is always last must still read its messages

type Owner = tuple[int, int]  # a group or a model: its first worker, and a number
type Channel = tuple[Owner, str]


class Position(NamedTuple):
    """How far a worker has trained a model. Under DDP, all take equally many `passes`."""

    steps: int
    passes: int


class Status(NamedTuple):
    """A wait that ends when all workers have entered `needed` waits of `channel`."""

    channel: Channel
    needed: float
    entered: dict[Channel, int]
    place: str
    position: Position | None  # in the model that owns the channel

    def waits_for(self, other: Status) -> bool:
        """Return whether this wait cannot end before that of `other`."""
        return other.entered.get(self.channel, inf) < self.needed


@dataclass
class _Wait:
    status: Status
    began: float
    is_announced: bool = False
    deadlocked_since: float = inf


class Waits:
    """The waits of this rank of `workers`; construction is collective.

    `catch_up[owner](position)` counts the steps that a model has skipped before `position`, and
    returns whether there were any. `inboxes[owner](worker, message)` gets what others `send`.
    """

    def __init__(self, workers: MPI.Intracomm) -> None:
        self.comm = duplicate(workers)
        self.entered: dict[Channel, int] = {}
        self.catch_up: dict[Owner, Callable[[Position], bool]] = {}
        self.inboxes: dict[Owner, Callable[[int, Any], None]] = {}
        self._statuses: dict[int, Status] = {}  # the last of each other worker
        self._waits: list[_Wait] = []  # catching up and signal handlers nest them
        self._numbers = count()
        self._sends: list[MPI.Request] = []
        self._sent = 0  # messages to each other worker
        self._received = 0

    def register(self, comm: MPI.Intracomm, *kinds: str) -> Owner:
        """Return a new owner with a channel for each of `kinds`; collective on `comm`."""
        owner: Owner = comm.bcast((self.comm.rank, next(self._numbers)))
        self.entered |= {(owner, kind): 0 for kind in kinds}
        return owner

    def unregister(self, owner: Owner) -> None:
        """Forget a group or model that has been closed."""
        self.catch_up.pop(owner, None)
        self.inboxes.pop(owner, None)
        self.entered = {key: waits for key, waits in self.entered.items() if key[0] != owner}

    def enter(self, channel: Channel) -> int:
        """Count the next wait of `channel`, and return its number."""
        self.entered[channel] = self.entered.get(channel, 0) + 1
        return self.entered[channel]

    @contextmanager
    def at(
        self, channel: Channel, what: str, position: Position | None = None, slack: float = 0
    ) -> Iterator[None]:
        """Run the next wait of `channel`, which allows the others to be `slack` waits behind."""
        entered = self.enter(channel)
        if entered % READ_EVERY == 0:
            self.read()

        status = Status(channel, entered - slack, {}, what, position)
        if self._waits:  # the deadlock that the others see in it is being resolved
            self.send(None, None)
        self._waits.append(_Wait(status, time.monotonic()))

        try:
            yield
        except Timeout:  # the script may catch it and go on
            self.send(None, None)
            raise
        finally:
            self._waits.pop()
            if self._waits:  # what the others know of it is out of date
                self._waits[-1].is_announced = False
                self._waits[-1].deadlocked_since = inf

    def send(self, owner: Owner | None, message: object) -> None:
        """Send `message` to the other workers; without an `owner`, it is this one's status."""
        others = (rank for rank in range(self.comm.size) if rank != self.comm.rank)
        self._sends += [self.comm.isend((owner, message), rank) for rank in others]
        self._sent += 1

    def read(self) -> None:
        """Take the messages that have arrived."""
        while incoming := try_receive(self.comm):
            source, (owner, message) = incoming
            self._received += 1
            if owner in self.inboxes:
                self.inboxes[owner](source, message)
            elif owner is None and message:
                self._statuses[source] = message
            elif owner is None:
                self._statuses.pop(source, None)
        self._sends = [request for request in self._sends if not request.Test()]

    def held_up(self) -> dict[int, Status]:
        """Return the workers that wait for this one, which first catches up if that helps."""
        self.read()
        for status in list(self._statuses.values()):
            catch_up = self.catch_up.get(status.channel[0])
            if catch_up and status.position and self._holds_up(status):
                catch_up(status.position)
        return {rank: status for rank, status in self._statuses.items() if self._holds_up(status)}

    def _holds_up(self, status: Status) -> bool:
        return self.entered.get(status.channel, inf) < status.needed

    def check(self) -> None:
        """Called during a wait; raise ConfigurationError if it can never end."""
        handlers.run_overdue()
        delay = DELAY * max(1, self.comm.size / WORKERS_PER_DELAY)
        if not self._waits or time.monotonic() - self._waits[-1].began < delay:
            return

        wait = self._waits[-1]
        if not wait.is_announced:
            wait.is_announced = True
            self.send(None, self._describe(wait))

        self.read()
        for rank, theirs in sorted(self._statuses.items()):
            if wait.status.waits_for(theirs) and self._holds_up(theirs):
                return self._resolve(wait, rank, theirs)
        wait.deadlocked_since = inf

    def _describe(self, wait: _Wait) -> Status:
        place = f"{wait.status.place} at {script_line()}"
        return wait.status._replace(entered=self.entered, place=place)

    def _resolve(self, wait: _Wait, rank: int, theirs: Status) -> None:
        """End the deadlock of `wait` with that of `rank`."""
        if handlers.are_pending():  # the other may be in its own handler
            self.send(None, None)
            wait.is_announced = False
            return handlers.run_pending()

        catch_up = self.catch_up.get(theirs.channel[0])
        if catch_up and theirs.position and catch_up(theirs.position):
            return

        wait.deadlocked_since = min(wait.deadlocked_since, time.monotonic())
        if time.monotonic() - wait.deadlocked_since > SETTLING_TIME:
            raise ConfigurationError(
                f"rank {self.comm.rank} waits in {self._describe(wait).place}, but rank {rank} "
                f"waits in {theirs.place}. The ranks have decided differently, as in early "
                "stopping on their own losses: all-reduce what the decision reads, and give all "
                "ranks equally many batches"
            )

    def close(self) -> None:
        """Receive the remaining messages; collective."""
        expected = self.comm.allreduce(self._sent) - self._sent
        while self._received < expected or self._sends:
            self.read()
        self.comm.Free()
