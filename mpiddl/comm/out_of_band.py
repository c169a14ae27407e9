"""Out-of-band collectives for control data, excluded from the traffic counts.

Peers that busy-wait in a blocking call can starve a delayed rank, such as rank 0 while it imports,
plots or measures. These calls therefore start with a non-blocking collective and sleep between
polls.
"""

import os
import pickle
import time
from collections.abc import Callable, Sequence
from contextvars import ContextVar
from math import inf
from typing import Any, Self

import numpy as np

from mpiddl.arrays import Array
from mpiddl.comm import Traffic
from mpiddl.comm.memory import map_shared
from mpiddl.comm.transfers import yield_cpu
from mpiddl.errors import ConfigurationError, ProtocolError

REPR_BYTES = 512  # bytes of text that ranks compare in one call
# Larger objects, such as a data set, are broadcast. MPICH gathers unequal parts in small pieces,
# and each piece would wait for a sleeping rank's next poll.
MAX_GATHERED_BYTES = 1 << 20
SPIN_POLLS = 2000  # polls without sleeping, where latency matters
POLLS_PER_WAKEUP = 8  # a poll advances a collective by one message, and several may have arrived
MAX_EARLY_INTERVAL = 0.002  # seconds between polls, early in a wait
MAX_INTERVAL = 0.05  # after waiting 20 times this long; many pollers would occupy a core

# During set-up, the `check` method of a watchdog.
stall_check: ContextVar[Callable[..., None] | None] = ContextVar("stall_check", default=None)
# Called between the polls of a blocking collective; see runtime/deadlock.py.
while_blocked: ContextVar[Callable[[], None] | None] = ContextVar("while_blocked", default=None)


def wait_with_backoff(request: Any, limit: float = inf) -> bool:
    """Poll an MPI request with backoff for up to `limit` seconds; return whether it completed.

    During set-up, a wait without a limit can raise Timeout; see set_up.py.
    """
    began = time.monotonic()
    interval = MAX_EARLY_INTERVAL / 64
    check = stall_check.get()

    while not any(request.Test() for _ in range(POLLS_PER_WAKEUP)):
        waited = time.monotonic() - began
        if waited > limit:
            return False
        if check and limit == inf:
            check((), restart=interval < MAX_EARLY_INTERVAL)  # in the first polls of a wait
        if callback := while_blocked.get():
            callback()

        time.sleep(interval)
        interval = min(2 * interval, max(MAX_EARLY_INTERVAL, min(waited / 20, MAX_INTERVAL)))
    return True


def _spin_then_wait(request: Any) -> None:
    """Wait for an MPI request, at first without sleeping."""
    for _ in range(SPIN_POLLS):
        if request.Test():
            return
        yield_cpu()
        if callback := while_blocked.get():
            callback()
    wait_with_backoff(request)


class OutOfBand:
    """Out-of-band collectives on `raw`, an mpi4py communicator with no other collectives.

    As a context manager it closes only on normal exit, since after an exception other ranks may
    never reach `close`.
    """

    def __init__(self, raw: Any) -> None:
        self._out_of_band = raw
        self.rank: int = raw.rank
        self.size: int = raw.size
        self.traffic = Traffic()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is None:
            self.close()

    def close(self) -> None:
        """Free the communicator; collective."""
        self._out_of_band.Free()

    def rendezvous(self) -> None:
        """Barrier without busy-waiting; collective."""
        wait_with_backoff(self._out_of_band.Ibarrier())

    def gather(self, obj: object) -> list[Any] | None:
        """Gather `obj` from all ranks on rank 0 and return None elsewhere; collective."""
        self.rendezvous()
        objects: list[Any] | None = self._out_of_band.gather(obj, root=0)
        return objects

    def scatter[T](self, objects: Sequence[T]) -> T:
        """Return this rank's entry of the `objects` that rank 0 passes; collective."""
        self.rendezvous()
        own: T = self._out_of_band.scatter(objects, root=0)
        return own

    def allgather(self, obj: object) -> list[Any]:
        """Gather `obj` from all ranks on every rank; collective."""
        local = pickle.dumps(obj, pickle.HIGHEST_PROTOCOL)
        sizes = np.empty(self.size, np.int64)
        wait_with_backoff(self._out_of_band.Iallgather(np.array([len(local)], np.int64), sizes))
        everyone = np.empty(sizes.sum(), np.uint8)
        parts = np.split(everyone, sizes.cumsum()[:-1])
        if sizes.max() <= MAX_GATHERED_BYTES:
            wait_with_backoff(self._out_of_band.Iallgatherv(local, (everyone, sizes)))
        else:
            parts[self.rank][...] = np.frombuffer(local, np.uint8)
            for request in [
                self._out_of_band.Ibcast(part, root) for root, part in enumerate(parts)
            ]:
                wait_with_backoff(request)
        return [pickle.loads(part.data) for part in parts]

    def allgather_short(self, obj: object, *, spin: bool = False) -> list[Any]:
        """Like `allgather`, but in one call if all objects pickle to REPR_BYTES; else in three.

        With `spin`, the rank polls for a while before it sleeps.
        """
        local = pickle.dumps(obj, pickle.HIGHEST_PROTOCOL)
        padded = local.ljust(REPR_BYTES) if len(local) <= REPR_BYTES else bytes(REPR_BYTES)
        everyone = np.empty((self.size, REPR_BYTES), np.uint8)
        wait = _spin_then_wait if spin else wait_with_backoff
        wait(self._out_of_band.Iallgather(padded, everyone))
        if not everyone[:, 0].all():  # no pickle begins with a zero
            return self.allgather(obj)
        return [pickle.loads(row.data) for row in everyone]

    def shared_zeros(self, like: Array) -> Array:
        """Allocate shared zeros (n + 1, b) like `like` (b,); collective, on one machine only."""
        return map_shared(self.allgather, self.rank, self.size + 1, like)

    def require_equal(self, what: str, value: object) -> None:
        """Raise ConfigurationError on all ranks unless they have an equal `value`; collective.

        A dict must have the same keys on all ranks; its first differing entry is reported.
        """
        if self._same_repr(value):
            return
        if isinstance(value, dict):
            for key, entry in value.items():
                self.require_equal(key, entry)
            return

        groups: list[tuple[object, list[int]]] = []
        for rank, other in enumerate(self.allgather(value)):
            ranks = next((ranks for known, ranks in groups if known == other), None)
            if ranks is None:
                groups.append((other, [rank]))
            else:
                ranks.append(rank)

        if len(groups) > 1:
            found = "; ".join(f"{other!r} on {format_ranks(ranks)}" for other, ranks in groups)
            raise ConfigurationError(f"ranks disagree on {what}: {found}")

    def all_equal(self, digest: bytes) -> bool:
        """Return whether all ranks have the same `digest`, of equal length; a fast barrier."""
        if not self._out_of_band:
            raise ConfigurationError("this communicator is closed: create a new one")
        everyone = bytearray(len(digest) * self.size)
        _spin_then_wait(self._out_of_band.Iallgather(digest, everyone))
        return everyone == digest * self.size

    def allgather_text(self, text: str) -> list[str]:
        """Gather `text` from all ranks in one call, cut to REPR_BYTES; collective."""
        local = text.encode()[:REPR_BYTES].ljust(REPR_BYTES, b"\0")
        everyone = np.empty(self.size, f"S{REPR_BYTES}")
        wait_with_backoff(self._out_of_band.Iallgather(local, everyone.view(np.uint8)))
        return [theirs.decode(errors="replace") for theirs in everyone.tolist()]

    def _same_repr(self, value: object) -> bool:
        """Return whether `value` has the same short repr on all ranks; a fast equality test."""
        texts = set(self.allgather_text(repr(value)))
        return len(texts) == 1 and len(texts.pop().encode()) < REPR_BYTES

    def check_traffic(self) -> None:
        """Raise ProtocolError unless sent and received counts match; collective, none in flight."""
        sent, received = np.zeros((2, self.size, 2), dtype=np.int64)
        for table, counts in ((sent, self.traffic.sent_to), (received, self.traffic.received_from)):
            for peer, count in counts.items():
                table[peer] = count.messages, count.bytes

        expected = np.empty_like(sent)
        wait_with_backoff(self._out_of_band.Ialltoall(sent, expected))

        mismatches = [
            f"rank {self.rank} received {received[peer, 0]} messages of {received[peer, 1]} bytes "
            f"from rank {peer}, which sent {expected[peer, 0]} of {expected[peer, 1]}"
            for peer in np.flatnonzero((received != expected).any(axis=1))
        ]
        if not self._same_repr(bool(mismatches)) or mismatches:
            everywhere = [line for lines in self.allgather(mismatches) for line in lines]
            raise ProtocolError("sent and received differ: " + "; ".join(everywhere))


def ranks_per_core(machine: Any) -> float:
    """Return the ranks per core, given the communicator of one `machine`; collective."""
    cores = set().union(*machine.allgather(_cores()))
    return float(machine.size / len(cores))


def _cores() -> set[int]:
    if hasattr(os, "sched_getaffinity"):
        return os.sched_getaffinity(0)
    return set(range(os.cpu_count() or 1))


def format_ranks(ranks: list[int]) -> str:
    """Return "rank 3" or "ranks 1, 2", abbreviated after eight."""
    shown = ", ".join(map(str, ranks[:8])) + (" ..." if len(ranks) > 8 else "")
    return f"rank {shown}" if len(ranks) == 1 else f"ranks {shown}"
