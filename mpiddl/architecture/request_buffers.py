"""A few receive buffers that all neighbours of a rank share.

A posted receive needs a buffer of its own, although few neighbours send at any time. So a request
begins with an empty segment, which announces it. Only then does the receiver take a buffer. Both
segments count as one message.
"""

from collections import deque
from typing import Protocol

import numpy as np

from mpiddl.arrays import Array, namespace
from mpiddl.comm import Communicator, Request
from mpiddl.comm.engine import Task

SHARED_BUFFERS = 2  # so that a request can arrive while the previous reply leaves


class SendsSegments(Communicator, Protocol):
    """A communicator that can count several segments as one message, as that of MPI can."""

    def uncount_segments(self, peer: int, sent: int, received: int) -> None:
        """Remove messages from the counts, but not their bytes."""


class RequestBuffers:
    """Buffers such as `like` for the requests with `tag`, lent in the order of the calls."""

    def __init__(self, comm: SendsSegments, tag: int, like: Array) -> None:
        self.comm = comm
        self.tag = tag
        self.free = [namespace(like).empty_like(like) for _ in range(SHARED_BUFFERS)]
        self.waiting: deque[tuple[Request, list[Array]]] = deque()

    def announce(self, dest: int) -> None:
        """Tell `dest` that a request follows."""
        self.comm.isend(np.empty(0, np.uint8), dest, self.tag)
        self.comm.uncount_segments(dest, sent=1, received=0)

    def wait_for_announcement(self, source: int) -> Task[None]:
        """Wait until `source` has started to send a request."""
        yield self.comm.irecv(np.empty(0, np.uint8), source, self.tag)
        self.comm.uncount_segments(source, sent=0, received=1)

    def acquire(self) -> Task[Array]:
        """Return a buffer, as soon as one is free."""
        if self.free:
            return self.free.pop()

        turn = Request("a free receive buffer")
        handed_over: list[Array] = []
        self.waiting.append((turn, handed_over))
        yield turn
        return handed_over[0]

    def release(self, buffer: Array) -> None:
        """Pass `buffer` to the task that has waited longest, or keep it for the next."""
        if self.waiting:
            turn, handed_over = self.waiting.popleft()
            handed_over.append(buffer)
            turn.finish()
        else:
            self.free.append(buffer)
