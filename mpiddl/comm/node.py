"""Synchronization of the ranks of one node over a shared buffer of fixed size (slots.py).

Order   Ranks may start operations in any order, and one gets the buffer only once all have started
        it. Each rank proposes its oldest operation together with the first chunk. If proposals
        differ, each proposes its smallest key that is not below any of the last proposals, until
        they meet. An operation that has the buffer waits for nothing else, so none deadlocks.
Barrier A rank calls MPI_Win_sync, stores the barrier's number in its flag, polls all flags for that
        value, and calls MPI_Win_sync again. A flag is one byte with one writer, since MPI's unified
        memory model promises no atomicity beyond that. Ranks are at most one barrier apart, so two
        alternating sets of flags, proposals and short slots suffice.
"""

import struct
from collections.abc import Callable, Generator, Iterator, Sequence
from typing import Any

import numpy as np

from mpiddl.arrays import Array, ceil_div
from mpiddl.comm import Request
from mpiddl.comm.memory import CACHE_LINE
from mpiddl.comm.out_of_band import SPIN_POLLS, format_ranks, while_blocked
from mpiddl.comm.slots import Slots, Steps
from mpiddl.comm.summation import RowSum
from mpiddl.comm.transfers import yield_cpu
from mpiddl.errors import ProtocolError

SLOT_BYTES = 1 << 20  # per rank
MAX_TOTAL_SLOT_BYTES = 16 << 20
MAX_SHORT_BYTES = 128 << 10  # of all ranks' vectors, up to which every rank sums them all
PROPOSAL = struct.Struct("qq8s")  # key, entries, dtype
NO_KEY = (1 << 63) - 1  # proposed by a rank that has no candidate; above every key
RESULT_ROWS = 2  # two ranks share a slot for a long vector, so a chunk can fill two
POLLS_PER_PROGRESS = 16  # failed polls of a barrier between two entries into MPI


class _Operation(Request):
    __slots__ = ("key", "name", "node", "proposal", "steps")

    def __init__(self, node: Node, key: int, name: str, x: Array, steps: Callable[[], Steps]):
        super().__init__(name)
        self.node = node
        self.key = key
        self.steps = steps
        self.proposal = PROPOSAL.pack(key, x.size, x.dtype.char.encode())

    def restart(self) -> None:
        """Run this completed operation again."""
        self.done = False
        self.node.pending.append(self)
        self.node.poll()

    @property
    def label(self) -> str:
        ranks = format_ranks(self.node.awaited_ranks())
        return f"shared-memory all-reduce with {ranks}, {self.name}"

    @label.setter
    def label(self, name: str) -> None:
        self.name = name


class Node:
    """The placement of a communicator's ranks, and the shared buffer of this rank's node.

    `groups` holds the ranks of each node, and `ranks` those of this one, with this rank at `index`.
    A vector has as many shards as the smallest node has ranks. All ranks agree on `has_buffer`.
    """

    def __init__(self, groups: Sequence[list[int]], rank: int) -> None:
        self.groups = groups
        self.ranks = next(group for group in groups if rank in group)
        self.index = self.ranks.index(rank)
        self.size = len(self.ranks)
        self.num_shards = min(map(len, groups))

        self.has_buffer = False
        self.shm_error = ""
        self.sum = RowSum(self.size)

        self.pending: list[_Operation] = []
        self._running: Iterator[bool] | None = None
        self._barriers = 0  # modulo 256, since a flag is one byte
        self._polls = 0
        self._current_flags: Any = None

    def attach(
        self,
        zeros: Callable[[int, int, Any], Array],
        sync: Callable[[], None],
        progress: Callable[[], object],
    ) -> None:
        """Allocate the buffer with `zeros`; `sync` orders memory and `progress` enters MPI."""
        n = self.size
        slot_lines = min(SLOT_BYTES, MAX_TOTAL_SLOT_BYTES // n) // CACHE_LINE
        slot_bytes = max(slot_lines, n) * CACHE_LINE
        short_bytes = MAX_SHORT_BYTES // n // CACHE_LINE * CACHE_LINE
        control_start = 2 * n * short_bytes  # after a short input and result for each rank
        set_bytes = control_start + n * CACHE_LINE

        # The rows hold a slot for each rank, the result, and the two alternating sets.
        set_rows = ceil_div(2 * set_bytes, slot_bytes)
        table = zeros(n + RESULT_ROWS + set_rows, slot_bytes, np.uint8)
        result = table[n : n + RESULT_ROWS].reshape(-1)
        rest = table[n + RESULT_ROWS :].reshape(-1)
        sets = rest[: 2 * set_bytes].reshape(2, set_bytes)

        # A set holds the short slots, n barrier flags, n flags of results, and last the proposals.
        short_slots = sets[:, :control_start].reshape(2, 2, n, short_bytes)
        control = sets[:, control_start:]
        published = control[:, n : 2 * n]
        self.slots = Slots(self.index, table[:n], result, short_slots, published, sync)
        self._flags = [row[:n].data for row in control]
        self._proposals = [row[-n * PROPOSAL.size :].data for row in sets]

        self._own_proposal = slice(self.index * PROPOSAL.size, (self.index + 1) * PROPOSAL.size)
        self._flag_patterns = [bytes((number,)) * n for number in range(256)]
        self._sync = sync
        self._progress = progress
        self.has_buffer = True

    def detach(self) -> None:
        """Drop the buffer and the pending operations."""
        if self.has_buffer:
            del self.slots, self._flags, self._proposals
        self.has_buffer = False
        self._running = None
        self._current_flags = None
        self.pending = []

    def run(self, digest: bytes, steps: Steps, idle: Callable[[], None]) -> bool:
        """Run `steps` to the end if all ranks give the same `digest`; return whether they did.

        Blocks, and calls `idle` during long waits. Use either `run` or `start` on one node.
        """
        proposals = self._proposals[self.slots.parity]
        proposals[self._own_proposal] = digest

        for _ in steps:
            self._enter_barrier()
            if not self.spin(SPIN_POLLS):
                while not self.spin(1):
                    self._progress()
                    idle()
            self._sync()

            # Only the first barrier carries the digests.
            if proposals is not None and proposals.tobytes() != digest * self.size:
                return False
            proposals = None
        return True

    def spin(self, polls: int) -> bool:
        """Poll the barrier, yielding the CPU in between; return whether all ranks reached it."""
        flags = self._current_flags.tobytes
        expected = self._expected
        while flags() != expected:
            if not polls:
                return False
            polls -= 1
            yield_cpu()
            if callback := while_blocked.get():
                callback()
        return True

    def start(self, key: int, name: str, x: Array, steps: Callable[[], Steps]) -> Request:
        """Start an operation on `x`; those with equal `key` are matched in the order of starts."""
        operation = _Operation(self, key, name, x, steps)
        operation.restart()
        return operation

    def poll(self) -> bool:
        """Advance the pending operations without blocking; return whether any advanced."""
        advanced = False
        while self.pending:
            if self._running is None:
                self._running = self._run()
            elif self._current_flags.tobytes() == self._expected:  # all ranks are at the barrier
                self._sync()
            else:
                self._polls += 1
                if self._polls % POLLS_PER_PROGRESS == 0:
                    self._progress()  # a peer may be waiting for a message of the caller's
                break

            progressed = next(self._running, None)
            if progressed is None:  # the operation is complete
                self._running = None
                advanced = True
                continue

            self._enter_barrier()
            if not progressed:  # let the caller start the operation that the others are waiting for
                break
            advanced = True
        return advanced

    def _enter_barrier(self) -> None:
        number = (self._barriers + 1) & 0xFF
        self._barriers = number
        self._current_flags = self._flags[number & 1]
        self._expected = self._flag_patterns[number]

        self.slots.parity ^= 1
        self._sync()
        self._current_flags[self.index] = number

    def awaited_ranks(self) -> list[int]:
        """Return the ranks that have not reached this rank's barrier, or else all its peers."""
        flags = zip(self.ranks, self._current_flags, strict=True) if self.has_buffer else ()
        late = [rank for rank, flag in flags if flag != self._barriers]
        return late or [rank for rank in self.ranks if rank != self.ranks[self.index]]

    def _run(self) -> Iterator[bool]:
        """Agree on one operation and run it; at each barrier, yield False if still searching."""
        operation, steps = yield from self._agree()
        for _ in steps:
            yield True
        self.pending.remove(operation)
        operation.finish()

    def _agree(self) -> Generator[bool, None, tuple[_Operation, Steps]]:
        """Propose operations until all ranks name the same; return it and its remaining steps."""
        operation: _Operation | None = self.pending[0]
        is_first_try = True
        while True:
            if operation is None:
                proposal = PROPOSAL.pack(NO_KEY, 0, b"")
            else:
                proposal = operation.proposal
                steps = operation.steps()
                next(steps)  # writes the first chunk

            proposals = self._proposals[self.slots.parity]
            proposals[self._own_proposal] = proposal
            yield is_first_try

            if operation is not None and proposals.tobytes() == proposal * self.size:
                return operation, steps
            proposed = list(PROPOSAL.iter_unpack(proposals))
            smallest_key = min(proposed)[0]
            largest_key = max(proposed)[0]
            if operation is not None and smallest_key == largest_key:  # sizes or dtypes differ
                raise self._mismatch(operation, proposed)

            # Search upwards from the smallest key, and start over if a rank has run out of keys.
            min_key = 0 if is_first_try or largest_key == NO_KEY else largest_key
            candidates = (pending for pending in self.pending if pending.key >= min_key)
            operation = min(candidates, key=lambda candidate: candidate.key, default=None)
            is_first_try = False

    def _mismatch(self, operation: _Operation, proposed: list[Any]) -> ProtocolError:
        self.pending.remove(operation)
        self._running = None
        vectors = "; ".join(
            f"{entries} {np.dtype(chr(dtype[0]))} on rank {rank}"
            for rank, (_, entries, dtype) in zip(self.ranks, proposed, strict=True)
        )
        return ProtocolError(f"the vectors of an all-reduce differ ({operation.name}): {vectors}")
