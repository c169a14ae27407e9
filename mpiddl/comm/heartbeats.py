"""Heartbeats on request: a rank that has waited for long asks the others when they last progressed.

A rank replies while it works or waits inside mpiddl. Those that stay silent are frozen or in the
user's code, so they are the ones that hold the others up. A rank can also publish what it waits
for; see runtime/deadlock.py.

Cost    no message until a rank stalls; at most one unanswered request per pair of ranks
"""

import socket
import time
from collections.abc import Callable
from functools import partial
from math import inf

import numpy as np
from mpi4py import MPI

from mpiddl.comm.out_of_band import wait_with_backoff
from mpiddl.comm.probes import try_receive
from mpiddl.comm.tags import HEARTBEAT_TAG

# The kinds of messages. A reply holds the seconds since its sender last progressed.
REQUEST, REPLY, STATUS = range(3)


class Heartbeats:
    """The heartbeats of the ranks of `raw`; construction is collective.

    `computing` returns whether this rank is emulating a computation. `last_reply` is when each rank
    last replied and `last_progress` the latest progress that any has reported, both by this rank's
    monotonic clock. `statuses` holds what each other rank has last published.
    """

    def __init__(
        self, raw: MPI.Intracomm, computing: Callable[[], bool], ranks_per_core: float = 1
    ) -> None:
        self._raw = raw
        self.computing = computing
        self.ranks_per_core = ranks_per_core
        self.hosts: list[str] = raw.allgather(socket.gethostname())
        self.last_reply = [-inf] * raw.size
        self.last_progress = -inf
        self.statuses: dict[int, object] = {}
        self._unanswered = {raw.rank}
        self._sends: list[MPI.Request] = []
        self._sent = np.zeros(raw.size, np.int64)
        self._received = 0

    def request(self) -> None:
        """Ask every rank that has answered the previous request."""
        for rank in {*range(self._raw.size)} - self._unanswered:
            self._unanswered.add(rank)
            self._send(rank, REQUEST)

    def publish(self, status: object) -> None:
        """Send `status` to all other ranks."""
        for rank in {*range(self._raw.size)} - {self._raw.rank}:
            self._send(rank, STATUS, status)

    def poll(self, idle: float) -> None:
        """Read the replies, and answer requests with the seconds since this rank progressed."""
        try_heartbeat = partial(try_receive, self._raw, HEARTBEAT_TAG)
        # A probe that finds nothing makes MPI progress, so the next one may succeed.
        while message := try_heartbeat() or try_heartbeat():
            rank, (kind, content) = message
            self._received += 1
            if kind == REQUEST:
                self._send(rank, REPLY, idle)
            elif kind == STATUS:
                self.statuses[rank] = content
            else:
                self._unanswered.remove(rank)
                self.last_reply[rank] = now = time.monotonic()
                self.last_progress = max(self.last_progress, now - content)
        self._sends = [send for send in self._sends if not send.Test()]

    def _send(self, rank: int, kind: int, content: object = None) -> None:
        self._sends.append(self._raw.isend((kind, content), rank, HEARTBEAT_TAG))
        self._sent[rank] += 1

    def close(self) -> None:
        """Receive what is left, which a later communicator might otherwise match; collective."""
        expected = np.empty_like(self._sent)
        wait_with_backoff(self._raw.Ialltoall(self._sent, expected))
        for _ in range(expected.sum() - self._received):
            self._raw.recv(source=MPI.ANY_SOURCE, tag=HEARTBEAT_TAG)
        self._received = int(expected.sum())
        MPI.Request.Waitall(self._sends)
