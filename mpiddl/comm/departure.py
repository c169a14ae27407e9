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
DEPARTURE = LEFT - 1  # the tag of a `_Departure`, and of the None that confirms it
POLL_INTERVAL = 1e-4  # seconds


class _Departure(NamedTuple):
    failure: str
    calls: Counter[frozenset[int]]


class Departures:
    """Knows the ranks of `raw` that have left their `with` block after a failure.

    Such a rank skips the collective calls in the rest of the block, so its next call would match
    one of those on the other ranks. It therefore says how many calls it has made, and begins the
    next only when the ranks of that call have confirmed. A group is a set of ranks of COMM_WORLD.
    """

    def __init__(self, raw: MPI.Intracomm, world_ranks: Sequence[int]) -> None:
        self.is_inside = False  # whether this rank is in its `with` block
        self.calls: Counter[frozenset[int]] = Counter()  # that this rank has begun, by group
        self.unconfirmed: set[int] = set()  # the ranks of COMM_WORLD that may not know it has left
        self._raw = raw
        self._world_ranks = world_ranks
        self._departed: dict[int, _Departure] = {}
        self._sends: list[MPI.Request] = []  # they own their buffers

    def announce(self, failure: str) -> None:
        """Tell the other ranks that this one has left."""
        for rank in _others(self._raw):
            self._sends.append(self._raw.isend(_Departure(failure, self.calls), rank, DEPARTURE))
            self.unconfirmed.add(self._world_ranks[rank])

    def receive(self, call: str, group: frozenset[int]) -> None:
        """During a collective `call`, read the messages; confirm those that pass `check`."""
        while message := try_receive(self._raw, DEPARTURE):
            rank, departure = message
            if departure is None:
                self.unconfirmed.remove(self._world_ranks[rank])
            else:
                self._departed[rank] = departure
                self.check(call, group)
                self._sends.append(self._raw.isend(None, rank, DEPARTURE))

    def check(self, call: str, group: frozenset[int]) -> None:
        """Raise PeerFailed if a rank of `group` is known to have skipped the current `call`."""
        for rank, departure in self._departed.items():
            has_skipped = self.is_inside and departure.calls[group] < self.calls[group]
            if has_skipped and self._world_ranks[rank] in group:
                raise PeerFailed(
                    f"{call} waits for rank {rank}, which has left its `with` block after a "
                    f"failure: {departure.failure}. To go on after a failure, catch it inside "
                    "that block, and make this call on all ranks"
                )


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
