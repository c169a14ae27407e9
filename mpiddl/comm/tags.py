"""Map any number of buckets and their tags to MPI tags up to 32,767, the standard's minimum bound.

Idea    The first `DIRECT_TAGS` of the first 1,193 buckets have MPI tags of their own. Any other
        message is multiplexed: a header with its address precedes it, and the receiver holds it by
        a matched probe until its receive is posted. The payload is not copied.
Cost    One more message of 8 bytes, which like MPI's own envelope is not counted as traffic.
"""

from collections import defaultdict, deque
from collections.abc import Iterator
from typing import Any

import numpy as np
from mpi4py import MPI

MAX_MPI_TAG = 32_767
HEARTBEAT_TAG = MAX_MPI_TAG - 2
HEADER_TAG = MAX_MPI_TAG - 1
PAYLOAD_TAG = MAX_MPI_TAG
TAGS_PER_BUCKET = 1 << 12
DIRECT_TAGS = 8
STREAMS = 3  # independent message sequences within one tag


def address(bucket: int | None, tag: int, stream: int = 0) -> int:
    """Return a number that identifies `tag` of `bucket`; None is the communicator itself."""
    return (tag if bucket is None else (bucket + 1) * TAGS_PER_BUCKET + tag) * STREAMS + stream


def direct_tag(bucket: int | None, tag: int, stream: int = 0) -> int | None:
    """Return the MPI tag reserved for `tag` of `bucket`, or None if it is multiplexed."""
    if bucket is None and not stream:
        return tag
    first = TAGS_PER_BUCKET + (0 if bucket is None else bucket + 1) * DIRECT_TAGS * STREAMS
    fits = tag < DIRECT_TAGS and first + DIRECT_TAGS * STREAMS <= HEARTBEAT_TAG
    return first + stream * DIRECT_TAGS + tag if fits else None


class Multiplexer:
    """Matches the multiplexed messages of the MPI communicator `raw` with their receives."""

    unmatched = MPI.REQUEST_NULL  # stands for a receive whose message has not arrived

    def __init__(self, raw: MPI.Intracomm) -> None:
        self._raw = raw
        # Both by (source, address), in order; they hold no empty queues.
        self._arrived: defaultdict[tuple[int, int], deque[Any]] = defaultdict(deque)
        self.waiting: defaultdict[tuple[int, int], deque[Any]] = defaultdict(deque)

    def send(self, buffer: Any, dest: int, address: int) -> tuple[MPI.Request, MPI.Request]:
        """Start sending a header and `buffer`; return both requests."""
        header = self._raw.Isend(np.array([address], np.int64), dest, HEADER_TAG)
        return header, self._raw.Isend(buffer, dest, PAYLOAD_TAG)

    def receive(self, buffer: Any, source: int, address: int, owner: object) -> Any:
        """Return the request of a receive, or `unmatched` if `match` will yield it later."""
        if (source, address) in self._arrived:
            message, _ = _pop(self._arrived, (source, address))
            return message.Irecv(buffer)
        self.waiting[source, address].append((owner, buffer))
        return self.unmatched

    def match(self) -> Iterator[tuple[Any, MPI.Request]]:
        """Start the waiting receives whose messages have arrived; yield owners and requests."""
        if not self.waiting:  # as in most polls
            return

        status = MPI.Status()
        header = np.empty(1, np.int64)
        while self.waiting and (message := self._raw.Improbe(MPI.ANY_SOURCE, PAYLOAD_TAG, status)):
            self._raw.Recv(header, status.source, HEADER_TAG)  # sent before the payload
            key = status.source, int(header[0])
            if key in self.waiting:
                owner, buffer = _pop(self.waiting, key)
                yield owner, message.Irecv(buffer)
            else:
                self._arrived[key].append((message, status.count))

    def clear(self) -> None:
        """Forget the waiting receives, and drop the messages that are held for later ones."""
        self.waiting.clear()
        for held in self._arrived.values():
            for message, nbytes in held:
                message.Recv(np.empty(nbytes, np.uint8))
        self._arrived.clear()


def _pop(queues: dict[tuple[int, int], deque[Any]], key: tuple[int, int]) -> Any:
    first = queues[key].popleft()
    if not queues[key]:
        del queues[key]
    return first
