"""Leave a communicator in the middle of its work, as after an exception.

The ranks may have stopped at different points, so all of this uses point-to-point messages.
"""

import time
from collections import Counter
from collections.abc import Callable, Sequence
from math import inf
from typing import NamedTuple

import numpy as np
from mpi4py import MPI

from mpiddl.comm.probes import try_receive
from mpiddl.comm.tags import TAGS_PER_BUCKET
from mpiddl.errors import PeerFailed

# The tags of empty messages; algorithms count theirs from 0.
LEFT, AGREED, GAVE_UP, END = range(TAGS_PER_BUCKET - 4, TAGS_PER_BUCKET)
DEPARTURE = LEFT - 1  # the tag of a `_Departure`
EXIT = "its exit"
MAX_FAILURE_CHARACTERS = 500  # nobody may receive a departure, so MPI must be able to buffer it
POLL_INTERVAL = 1e-4  # seconds


class _Departure(NamedTuple):
    failure: str
    call: str  # that the rank begins, or EXIT
    group: frozenset[int]  # of that call
    calls: Counter[frozenset[int]]  # including that one


class Departures:
    """Knows what the ranks of `raw` do after their training has failed.

    An exception can make such a rank skip a collective call in which the others wait. If its next
    call is an all-reduce, that finds the difference; see runtime/failures.py. This class finds a
    call of another kind, or an exit. A group is a set of ranks of COMM_WORLD.
    """

    def __init__(self, raw: MPI.Intracomm, world_ranks: Sequence[int]) -> None:
        self.calls: Counter[frozenset[int]] = Counter()  # that this rank has begun, by group
        self.is_comparable = True  # whether the ranks count their calls in the same order
        self._raw = raw
        self._world_ranks = world_ranks
        self._announced_call = ""
        self._departed: dict[int, _Departure] = {}
        self._sends: list[MPI.Request] = []  # they own their buffers

    def announce(self, failure: str, call: str, group: frozenset[int]) -> None:
        """Tell the other ranks that this one begins `call`, unless its last was of that kind."""
        if self.is_comparable and call != self._announced_call:
            self._announced_call = call
            departure = _Departure(failure[:MAX_FAILURE_CHARACTERS], call, group, self.calls)
            for rank in _others(self._raw):
                self._sends.append(self._raw.isend(departure, rank, DEPARTURE))

    def announce_exit(self, failure: str) -> None:
        """Tell the other ranks that this one's script has ended."""
        self.announce(failure, EXIT, frozenset())
        self.is_comparable = False  # exit handlers may yet make calls, on all ranks

    def check(self, call: str, group: frozenset[int]) -> None:
        """Raise PeerFailed if a rank of `group` is known to have skipped the current `call`."""
        while message := try_receive(self._raw, DEPARTURE):
            rank, departure = message
            self._departed[rank] = departure

        for rank, departure in self._departed.items():
            if self.is_comparable and self._has_skipped(rank, call, group):
                raise PeerFailed(
                    f"{call} waits for rank {rank}, which has gone on to {departure.call} after "
                    f"a failure: {departure.failure}. Make the same calls on all ranks, also "
                    "after an exception"
                )

    def _has_skipped(self, rank: int, call: str, group: frozenset[int]) -> bool:
        departure = self._departed[rank]
        if departure.call == EXIT:
            return self._world_ranks[rank] in group and departure.calls[group] < self.calls[group]
        is_same_turn = departure.group == group and departure.calls[group] == self.calls[group]
        return is_same_turn and departure.call != call


def serve_until_all_leave(raw: MPI.Intracomm, patience: float, serve: Callable[[], object]) -> None:
    """Call `serve` until all ranks leave, for at most `patience` seconds; `all_leave` follows."""

    def have_left() -> bool:
        serve()
        return all(raw.Iprobe(rank, LEFT) for rank in _others(raw))

    _tell_others(raw, LEFT)
    _wait_until(have_left, patience)


def all_leave(raw: MPI.Intracomm, patience: float) -> bool:
    """Return whether all ranks call this within `patience` seconds; all get the same answer."""

    def all_sent(tag: int) -> bool:
        return all(raw.Iprobe(rank, tag) for rank in _others(raw))

    _tell_others(raw, LEFT)
    if not _wait_until(lambda: all_sent(LEFT), patience):
        _tell_others(raw, GAVE_UP)
        return False

    # Every rank is here or has been, so each one's verdict is on its way.
    _tell_others(raw, AGREED)
    _wait_until(lambda: all_sent(AGREED) or raw.Iprobe(MPI.ANY_SOURCE, GAVE_UP))
    return all_sent(AGREED)


def drop_messages(raw: MPI.Intracomm) -> None:
    """Receive all messages in flight, which a later communicator might match; collective."""
    _tell_others(raw, END)  # it does not overtake the earlier messages
    status = MPI.Status()
    ends = 0
    while ends < raw.size - 1:
        _wait_until(lambda: raw.Iprobe(status=status))
        raw.Recv(np.empty(status.count, np.uint8), status.source, status.tag)
        ends += status.tag == END


def _others(raw: MPI.Intracomm) -> list[int]:
    return [rank for rank in range(raw.size) if rank != raw.rank]


def _tell_others(raw: MPI.Intracomm, tag: int) -> None:
    for rank in _others(raw):
        raw.Isend(b"", rank, tag).Free()


def _wait_until(condition: Callable[[], bool], seconds: float = inf) -> bool:
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(POLL_INTERVAL)
    return True
