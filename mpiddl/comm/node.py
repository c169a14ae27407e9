"""Non-blocking collectives among the ranks of one node, through a shared buffer of fixed size.

Idea    A vector passes through the buffer in chunks. Every rank copies its chunk into its slot,
        sums one shard of all slots into the result slot, and copies the result out. For a short
        vector every rank sums all slots, which saves one of the two barriers.
Order   Ranks may start operations in any order, and one gets the buffer only once all have started
        it. Each rank proposes its oldest operation together with the first chunk. If proposals
        differ, each proposes its smallest key that is not below any of the last proposals, until
        they meet. An operation that has the buffer waits for nothing else, so none deadlocks.
Barrier A rank calls MPI_Win_sync, stores the barrier's number in its flag, polls all flags for that
        value, and calls MPI_Win_sync again. A flag is one byte with one writer, since MPI's unified
        memory model promises no atomicity beyond that. Ranks are at most one barrier apart, so two
        alternating sets of flags, proposals and short slots suffice.
Source  Graham & Shipman, "MPI support for multi-core architectures: optimized shared memory
        collectives", EuroPVM/MPI 2008 (sharded reduction).
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Generator, Iterator, Sequence
from typing import Any, TypeAlias

import numpy as np

from mpiddl.arrays import Array
from mpiddl.comm import Request
from mpiddl.comm.memory import LINE
from mpiddl.comm.out_of_band import format_ranks
from mpiddl.comm.summation import NARROW, RowSum
from mpiddl.errors import ProtocolError

__all__ = ["Node", "Steps"]

SLOT = 1 << 20  # bytes per rank
SLOTS = 16 << 20  # bytes of all ranks' slots, at most
SHORT = 256 << 10  # bytes of all ranks' vectors, up to which every rank sums them all
PROPOSAL = struct.Struct("qq8s")  # key, entries, dtype
NO_KEY = (1 << 63) - 1

# An operation yields at each barrier. Until the first, it only writes to this rank's slots.
Steps: TypeAlias = Iterator[None]


class _Operation(Request):
    __slots__ = ("key", "name", "node", "proposal", "steps")

    def __init__(self, node: Node, key: int, name: str, x: Array, steps: Callable[[], Steps]):
        super().__init__(name)
        self.node, self.key, self.steps = node, key, steps
        self.proposal = PROPOSAL.pack(key, x.size, x.dtype.char.encode())

    @property
    def label(self) -> str:
        return f"shared-memory all-reduce with {format_ranks(self.node.awaited())}, {self.name}"

    @label.setter
    def label(self, name: str) -> None:
        self.name = name


class Node:
    """The placement of a communicator's ranks, and the shared buffer of this rank's node.

    Parameters
    ----------
    groups : sequence of list of int
        The ranks of each node.
    rank : int
        This rank in the communicator.

    Attributes
    ----------
    ranks : list of int
        The ranks of this node; this rank is `ranks[index]`.
    owners : int
        The size of the smallest node. That many ranks of each node own a shard of a vector.
    shares : bool
        Whether the buffer exists; equal on all ranks.
    obstacle : str
        Why the buffer could not be allocated, or "".
    """

    def __init__(self, groups: Sequence[list[int]], rank: int) -> None:
        self.groups = groups
        self.ranks = next(group for group in groups if rank in group)
        self.index, self.size = self.ranks.index(rank), len(self.ranks)
        self.owners = min(map(len, groups))
        self.shares, self.obstacle = False, ""
        self.sum = RowSum(self.size)
        self.pending: list[_Operation] = []
        self._running: Iterator[bool] | None = None
        self._barriers = self._polls = 0

    def attach(
        self,
        zeros: Callable[[int, int, Any], Array],
        sync: Callable[[], None],
        progress: Callable[[], object],
    ) -> None:
        """Allocate the buffer with `zeros`; `sync` orders memory and `progress` enters MPI."""
        n = self.size
        slot = max(min(SLOT, SLOTS // n) // LINE, n) * LINE
        short = max(SHORT // n // LINE, n) * LINE  # the spare row holds flags and proposals
        table = zeros(n + 1, slot + 2 * short, np.uint8)
        halves = table[:, slot : slot + short], table[:, slot + short :]
        self._slots = table[:, :slot]
        self._short = [half[:n] for half in halves]
        self._flags = [half[n, :n].data for half in halves]
        self._proposals = [half[n, -n * PROPOSAL.size :].data for half in halves]
        self._sync, self._progress, self.shares = sync, progress, True

    def detach(self) -> None:
        """Drop the buffer and the pending operations."""
        self.shares, self._running, self._slots = False, None, None
        self._short, self._flags, self._proposals, self.pending = [], [], [], []

    def start(self, key: int, name: str, x: Array, steps: Callable[[], Steps]) -> Request:
        """Start an operation on `x`; those with equal `key` are matched in the order of starts."""
        operation = _Operation(self, key, name, x, steps)
        self.pending.append(operation)
        self.poll()
        return operation

    def poll(self) -> bool:
        """Advance the pending operations without blocking; return whether any advanced."""
        advanced = False
        while self.pending:
            if self._running is None:
                self._running = self._run()
            elif self._polled.tobytes() == self._expected:
                self._sync()
            else:
                self._polls += 1
                if not self._polls % 16:  # a peer may be waiting for a message of the caller's
                    self._progress()
                break
            useful = next(self._running, None)
            if useful is None:
                self._running, advanced = None, True
                continue
            self._enter_barrier()
            if not useful:  # let the caller start the operation that the others are waiting for
                break
            advanced = True
        return advanced

    @property
    def _polled(self) -> Any:
        return self._flags[self._barriers & 1]

    def _enter_barrier(self) -> None:
        self._barriers += 1
        number = self._barriers & 0xFF
        self._expected = bytes((number,)) * self.size
        self._sync()
        self._polled[self.index] = number

    def awaited(self) -> list[int]:
        """Return the ranks that have not reached this rank's barrier, or else all its peers."""
        flags = zip(self.ranks, self._polled, strict=True) if self.shares else ()
        late = [rank for rank, flag in flags if flag != self._barriers & 0xFF]
        return late or [rank for rank in self.ranks if rank != self.ranks[self.index]]

    def _run(self) -> Iterator[bool]:
        """Agree on one operation and run it; at each barrier, yield False if still searching."""
        operation, steps = yield from self._agree()
        for _ in steps:
            yield True
        self.pending.remove(operation)
        operation.finish()

    def _agree(self) -> Generator[bool, None, tuple[_Operation, Steps]]:
        operation: _Operation | None = self.pending[0]
        first, at = True, self.index * PROPOSAL.size
        while True:
            if operation is None:
                mine = PROPOSAL.pack(NO_KEY, 0, b"")
            else:
                mine, steps = operation.proposal, operation.steps()
                next(steps)
            proposals = self._proposals[~self._barriers & 1]
            proposals[at : at + PROPOSAL.size] = mine
            yield first
            if operation is not None and proposals.tobytes() == mine * self.size:
                return operation, steps
            found = list(PROPOSAL.iter_unpack(proposals))
            largest = max(found)[0]
            if operation is not None and min(found)[0] == largest:
                raise self._mismatch(operation, found)
            least = 0 if first or largest == NO_KEY else largest
            candidates = (one for one in self.pending if one.key >= least)
            operation, first = min(candidates, key=lambda one: one.key, default=None), False

    def _mismatch(self, operation: _Operation, found: list[Any]) -> ProtocolError:
        self.pending.remove(operation)
        self._running = None
        vectors = "; ".join(
            f"{entries} {np.dtype(chr(dtype[0]))} on rank {rank}"
            for rank, (_, entries, dtype) in zip(self.ranks, found, strict=True)
        )
        return ProtocolError(f"the vectors of an all-reduce differ ({operation.name}): {vectors}")

    def allreduce(self, x: Array, out: Array, divisor: int) -> Steps:
        """Write the node's sum of x (b,) over `divisor` to `out` (b,), which may be x."""
        n, me, short = self.size, self.index, self._short[~self._barriers & 1]
        if x.nbytes <= short.shape[1]:
            table = short.view(x.dtype)[:, : x.size]
            table[me] = x
            yield
            self.sum(table, out, divisor)
            return
        slots = self._slots.view(x.dtype)
        mine, result = slots[me], slots[n]
        for start in range(0, x.size, mine.size):
            chunk = x[start : start + mine.size]
            size = chunk.size
            width = -(-chunk.nbytes // (n * LINE)) * LINE // x.itemsize
            low, high = min(me * width, size), min((me + 1) * width, size)
            table = slots[:n, low:high]
            if width * x.itemsize <= NARROW:
                mine[:size] = chunk
            else:  # no other rank reads this rank's shard
                mine[:low], mine[high:size] = chunk[:low], chunk[high:]
                table = list(table)
                table[me] = chunk[low:high]
            yield
            self.sum(table, result[low:high], divisor)
            yield
            out[start : start + size] = result[:size]

    def reduce_scatter(self, shards: list[Array], out: Array | None) -> Steps:
        """Sum shard i over the node into `out` of its rank i; the first shard is the longest."""
        for part, cells in self._chunks(shards):
            for owner, shard in enumerate(shards):
                if owner != self.index:
                    cells[owner][self.index] = shard[part]
            yield
            if out is not None:
                rows = list(cells[self.index][: self.size])
                rows[self.index] = shards[self.index][part]
                self.sum(rows, out[part])
            yield

    def allgather(self, shards: list[Array]) -> Steps:
        """Copy shard i from rank i of the node to its other ranks."""
        for part, cells in self._chunks(shards):
            if self.index < len(shards):
                cells[self.index][self.index] = shards[self.index][part]
            yield
            for owner, shard in enumerate(shards):
                if owner != self.index:
                    shard[part] = cells[owner][owner]
            yield

    def _chunks(self, shards: list[Array]) -> Iterator[tuple[slice, list[Array]]]:
        """Yield consecutive slices of the shards, and for each shard its columns of the slots."""
        slots = self._slots.view(shards[0].dtype)
        width = slots.shape[1] // len(shards)
        for start in range(0, max(shards[0].size, 1), width):
            part = slice(start, start + width)
            yield part, [slots[:, i * width :][:, : s[part].size] for i, s in enumerate(shards)]
