"""The data movement of collectives within a node, as steps between the barriers of node.py.

Idea    Every rank copies its vector into its slot, sums one shard of all slots into the result,
        and copies the result out.
Short   One barrier instead of two: a rank sums all slots and publishes its result, or copies one
        that is already published. If ranks share cores, most of them copy.
Long    The vector passes in chunks, and two ranks share a slot: each copies one half in and adds
        its other half, which costs a third barrier but saves memory traffic.
Two     On two ranks, each passes on one half of a long vector, and gets its sum back in the slot.
Views   Are cached by vector size. After a context switch, making one takes microseconds.
Source  Graham & Shipman, "MPI support for multi-core architectures: optimized shared memory
        collectives", EuroPVM/MPI 2008 (sharded reduction).
"""

from collections.abc import Callable, Iterator
from typing import Any

import numpy as np

from mpiddl.arrays import Array, ceil_div
from mpiddl.comm.memory import CACHE_LINE
from mpiddl.comm.summation import BLOCK_BYTES, RowSum, divide

MEDIUM_BYTES = 64 << 10  # bytes of a vector, up to which every rank has its own slot
MAX_CACHED_VIEWS = 512

# An operation yields at each barrier. Until the first, it only writes to its part of the slots.
type Steps = Iterator[None]


class Slots:
    """The shared bytes of a node of n ranks, as used by its rank `index`.

    `slots` has shape (n, s) and `result` (2 s,). For short vectors, `short` (2, 2, n, t) holds two
    sets of inputs and results, and `published` (2, n) the results' flags; `parity` selects the set
    that no rank is still reading. `sync` orders loads and stores.
    """

    def __init__(
        self,
        index: int,
        slots: Array,
        result: Array,
        short: Array,
        published: Array,
        sync: Callable[[], None],
    ) -> None:
        self._published = [flags.data for flags in published]
        self._sync = sync
        self.index = index
        self.size = len(slots)
        self.parity = 1

        self._slots = slots
        self._result = result
        self._short = short

        self._short_bytes = short.shape[-1]
        self._medium_bytes = min(MEDIUM_BYTES, slots.shape[1])
        self._pairs = 1 << max((self.size - 1).bit_length() - 1, 0)  # some may be single ranks
        self._chunk_bytes = slots.size // self._pairs // CACHE_LINE * CACHE_LINE
        self._sum = RowSum(self.size)
        self._views: dict[object, Any] = {}

    def _cached(self, make: Callable[[Slots, Array], Any], x: Array) -> Any:
        key = make, x.size, x.dtype
        if (views := self._views.get(key)) is None:
            if len(self._views) == MAX_CACHED_VIEWS:
                self._views.clear()
            views = self._views[key] = make(self, x)
        return views

    def allreduce(self, x: Array, out: Array, divisor: int) -> Steps:
        """Write the sum of x (b,) over n > 1 ranks, over `divisor`, to `out`, which may be x."""
        if x.nbytes <= self._short_bytes:
            return self._replicated(x, out, divisor)
        if x.nbytes <= self._medium_bytes:
            return self._sharded(x, out, divisor)
        if self.size == 2:
            return self._swapped(x, out, divisor)
        return self._paired(x, out, divisor)

    def _replicated(self, x: Array, out: Array, divisor: int) -> Steps:
        views = self._cached(Slots._replicated_views, x)
        slot, results, additions, left, right = views[self.parity]
        published = self._published[self.parity]
        slot[...] = x
        published[self.index] = 0
        yield

        # Another rank may have published the result already.
        if (rank := published.tobytes().find(1)) >= 0:
            self._sync()
            out[...] = results[rank]
            return

        for operands in additions:
            np.add(*operands)
        divide(np.add(left, right, out), divisor)

        if additions:
            results[self.index] = out
            self._sync()
            published[self.index] = 1

    def _replicated_views(self, x: Array) -> Any:
        n = self.size
        row = self.index
        flat = self._short.reshape(2, 2, -1).view(x.dtype)
        sets = flat[..., : n * x.size].reshape(2, 2, n, x.size)
        if reverse := n.bit_count() == 1:
            row = int(f"{row:0{n.bit_length() - 1}b}"[::-1], 2)
        return [(table[row], results, *self._sum.levels(table, reverse)) for table, results in sets]

    def _sharded(self, x: Array, out: Array, divisor: int) -> Steps:
        slot, shard, result, additions, left, right = self._cached(Slots._sharded_views, x)
        slot[...] = x
        yield
        if shard.size:
            for operands in additions:
                np.add(*operands)
            divide(np.add(left, right, shard), divisor)
        yield
        out[...] = result

    def _sharded_views(self, x: Array) -> Any:
        slots = self._slots.view(x.dtype)
        result = self._result.view(x.dtype)[: x.size]
        owners = ceil_div(2 * self.size * x.nbytes, BLOCK_BYTES)  # as few as fit the cache
        shard = _shard(x, self.index, min(self.size, owners))
        slot = slots[self.index, : x.size]
        return slot, result[shard], result, *self._sum.levels(slots[:, shard])

    def _swapped(self, x: Array, out: Array, divisor: int) -> Steps:
        step = self._chunk_bytes // x.itemsize
        for start in range(0, x.size, step):
            chunk = x[start : start + step]
            result = out[start : start + step]
            passed, own_slot, kept, other_slot = self._cached(Slots._swapped_views, chunk)
            own_slot[...] = chunk[passed]
            yield

            divide(np.add(other_slot, chunk[kept], result[kept]), divisor)
            other_slot[...] = result[kept]
            yield

            result[passed] = own_slot

    def _swapped_views(self, x: Array) -> Any:
        slots = self._slots.view(x.dtype)
        me, other = self.index, 1 - self.index
        passed, kept = _shard(x, other, 2), _shard(x, me, 2)
        return passed, slots[me, : x[passed].size], kept, slots[other, : x[kept].size]

    def _paired(self, x: Array, out: Array, divisor: int) -> Steps:
        step = self._chunk_bytes // x.itemsize
        add = np.add
        for start in range(0, x.size, step):
            chunk = x[start : start + step]
            views = self._cached(Slots._paired_views, chunk)
            first, copied, second, added, additions, shard, result = views
            copied[...] = chunk[first]
            yield

            add(added, chunk[second], added)
            yield
            for operands in additions:
                add(*operands)
            divide(shard, divisor)
            yield

            out[start : start + step] = result

    def _paired_views(self, x: Array) -> Any:
        n = self.size
        me = self.index
        count = self._pairs
        used = self._slots.reshape(-1)[: count * self._chunk_bytes]
        slots = used.reshape(count, -1).view(x.dtype)

        if me < 2 * (n - count):  # the pairs of `RowSum`
            slot = slots[me // 2]
            first = _shard(x, ~me & 1, 2)
            second = _shard(x, me & 1, 2)
        else:
            slot = slots[me - n + count]
            first = slice(x.size)
            second = slice(0)

        shard = _shard(x, me, n)
        result = self._result.view(x.dtype)[: x.size]
        rows = list(slots[:, shard])
        additions = list[Any]()
        while len(rows) > 1:
            sums = rows[::2] if len(rows) > 2 else [result[shard]]
            additions += zip(rows[::2], rows[1::2], sums, strict=True)
            rows = sums
        return first, slot[first], second, slot[second], additions, result[shard], result

    def reduce_scatter(self, shards: list[Array], out: Array | None) -> Steps:
        """Sum shard i over the node into `out` of its rank i; the first shard is the longest."""
        # A slot has one cell for each shard that its rank passes on, which excludes its own.
        cells = len(shards) if len(shards) < self.size else max(len(shards) - 1, 1)
        slots = self._slots.view(shards[0].dtype)
        width = slots.shape[1] // cells

        def cell(sender: int, owner: int, like: Array) -> Array:
            start = (owner - (owner > sender)) * width
            return slots[sender, start : start + like.size]

        for parts, span in _chunks(shards, width):
            for owner, part in enumerate(parts):
                if owner != self.index:
                    cell(self.index, owner, part)[...] = part
            yield
            if out is not None:
                own = parts[self.index]
                rows = [
                    own if sender == self.index else cell(sender, self.index, own)
                    for sender in range(self.size)
                ]
                self._sum(rows, out[span])
            yield

    def allgather(self, shards: list[Array]) -> Steps:
        """Copy shard i from rank i of the node to its other ranks."""
        slots = self._slots.view(shards[0].dtype)
        for parts, _ in _chunks(shards, slots.shape[1]):
            if self.index < len(parts):
                own = parts[self.index]
                slots[self.index, : own.size] = own
            yield
            for owner, part in enumerate(parts):
                if owner != self.index:
                    part[...] = slots[owner, : part.size]
            yield


def _chunks(shards: list[Array], width: int) -> Iterator[tuple[list[Array], slice]]:
    """Yield the next `width` entries of every shard, and their slice; at least once."""
    for start in range(0, max(shards[0].size, 1), width):
        span = slice(start, start + width)
        yield [shard[span] for shard in shards], span


def _shard(x: Array, index: int, count: int) -> slice:
    """Return shard `index` of `count` of x (b,), in whole cache lines; the last may be empty."""
    width = ceil_div(x.nbytes, count * CACHE_LINE) * CACHE_LINE // x.itemsize
    return slice(min(index * width, x.size), min((index + 1) * width, x.size))
