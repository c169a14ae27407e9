"""Event log of a run: the order in which updates were applied, and their staleness.

Some decisions in an asynchronous run depend on timing rather than on the seed, such as the order in
which a server applies updates. Each is logged as an integer `choice`. Passing these back as a
replay order (`Run.replay_order`) reproduces the run.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple, Protocol

import numpy as np

from mpiddl.arrays import Array
from mpiddl.comm import Communicator
from mpiddl.comm.engine import Task

SNAPSHOT_LOG = -1  # special bucket index: logs which snapshots of a worker are used in the curve
CATCH_UP_LOG = -2  # another: logs the workers whose outdated models were replaced at the end
UNBOUNDED_ROUNDS = 1 << 60  # the number of rounds of a worker that does not know it in advance

type ReplayOrder = Mapping[tuple[int, int], Sequence[int]]


class EventRecord(NamedTuple):
    """One logged event; on a server, a push and its reply.

    Parameters
    ----------
    bucket, location : int
        An index, `SNAPSHOT_LOG` or `CATCH_UP_LOG`; and the server, the rank, or an
        architecture-specific index.
    choice : int
        The timing-dependent decision; on a server, the worker whose push was applied, or
        -1 - worker if the push was late and dropped.
    worker, clock : int
        The sender and its round.
    delay : int
        Updates applied between the worker's previous pull and this push (tau in the theorems); with
        backup workers, the rounds completed in between.
    staleness : int
        Rounds of the slowest worker missing from the model that was read; -1 if none was read.
    up_bytes, down_bytes : int
        Sizes of the push and the reply; 0 if no message was sent.
    """

    bucket: int
    location: int
    choice: int
    worker: int
    clock: int
    delay: int
    staleness: int
    up_bytes: int
    down_bytes: int


EVENT_FIELDS = ("lane", "place", *EventRecord._fields[2:])  # stored keys of bucket, location, ...


class EventLog:
    """The event records of one rank, in chronological order."""

    def __init__(self) -> None:
        self.rows: list[list[int]] = []

    def record(
        self,
        bucket: int,
        location: int,
        choice: int,
        worker: int,
        clock: int,
        delay: int = 0,
        up_bytes: int = 0,
    ) -> list[int]:
        """Log an event and return its row, to be completed by `record_reply`."""
        self.rows.append([bucket, location, choice, worker, clock, delay, -1, up_bytes, 0])
        return self.rows[-1]

    def record_reply(self, row: list[int], staleness: int, down_bytes: int) -> None:
        """Record the staleness and size of the reply."""
        row[6] = staleness
        row[8] = down_bytes

    def gather(self, comm: Communicator) -> Task[np.ndarray[Any, np.dtype[np.int64]] | None]:
        """Gather all rows on rank 0, in rank order, as int64 (events, len(EVENT_FIELDS))."""
        local = np.array(self.rows, dtype=np.int64).reshape(-1)
        if comm.rank != 0:
            yield [comm.isend(np.array([local.size], np.int64), 0), comm.isend(local, 0)]
            return None

        sizes = np.full((comm.size, 1), local.size, np.int64)
        for source in range(1, comm.size):
            yield comm.irecv(sizes[source], source)
        events = np.empty(sizes.sum(), np.int64)
        parts = np.split(events, sizes.cumsum())
        parts[0][...] = local
        for source in range(1, comm.size):
            yield comm.irecv(parts[source], source)
        return events.reshape(-1, len(EVENT_FIELDS))


class RecorderProtocol(Protocol):
    """Receives an exchange's events and server shards; `replay_order` is None outside a replay."""

    worker_rounds: tuple[int, ...]
    replay_order: ReplayOrder | None
    event_log: EventLog

    def record_shard(self, pushes: int, span: slice, x: Array, comm: Communicator) -> None:
        """Record the shard x (b,) at `span` of the global model after `pushes` pushes."""


class _DiscardingLog(EventLog):
    def record(self, *fields: int, **named: int) -> list[int]:
        return [0] * len(EVENT_FIELDS)


class NoRecorder:
    """The recorder of a user's own loop: `workers` workers without a known end, and no records."""

    def __init__(self, workers: int) -> None:
        self.worker_rounds = (UNBOUNDED_ROUNDS,) * workers
        self.replay_order: ReplayOrder | None = None
        self.event_log: EventLog = _DiscardingLog()

    def record_shard(self, pushes: int, span: slice, x: Array, comm: Communicator) -> None:
        """Ignore a server's shard."""


def replay_order_of(events: np.ndarray[Any, np.dtype[np.int64]]) -> ReplayOrder:
    """Return the replay order of an event log: the ordered choices by (bucket, location)."""
    replay_order: defaultdict[tuple[int, int], list[int]] = defaultdict(list)
    for bucket, location, choice in events[:, :3].tolist():
        replay_order[bucket, location].append(choice)
    return dict(replay_order)
