"""Shared memory: the ranks of one machine share one model, and each updates a shard of it.

Source  Graham & Shipman, "MPI support for multi-core architectures: optimized shared memory
        collectives", EuroPVM/MPI 2008 (sharded reduction);  Rajbhandari et al., "ZeRO:
        memory optimizations toward training trillion parameter models", SC 2020 (sharded update)
Paper   rank r, on its shard S_r:   x[S_r] <- outer(x[S_r], (1/n) sum_j D_j[S_r])
Notation
        D_j: `bucket.updates[j]`, the same memory as `bucket.delta` of rank j
        x: `bucket.synced_x`, shared
Cost    two barriers of empty messages; each rank sums n slices of b/n entries
Quality Bitwise identical to allreduce:naive, since updates are summed in rank order.
Safety  x changes only between the barriers, after all gradients are ready and before the next ones
        start. All work is done in the pull, which comes early because a problem may overwrite g
        before it reads x. The memory is an MPI window, and MPI_Win_sync on both sides of each
        barrier orders the loads and stores (comm/windows.py).
Differs from the papers: gradients are computed directly in shared memory, with no copy in or out.
Of a long gradient that a `Trainer` is given, only the other ranks' shards are copied there.
"""

from collections.abc import Generator
from dataclasses import dataclass
from typing import ClassVar

from mpiddl.architecture import ExchangeContext, ServerlessArchitecture, architectures
from mpiddl.architecture.shards import shards
from mpiddl.arrays import block_slices, has_several_blocks
from mpiddl.comm.collectives.barrier import barrier
from mpiddl.comm.engine import Wait
from mpiddl.comm.summation import divide
from mpiddl.compression import Channel, is_uncompressed
from mpiddl.errors import ConfigurationError
from mpiddl.layout import intersect
from mpiddl.optim import InnerOuterPair, Optimizers, apply_optimizer
from mpiddl.replica import Exchange
from mpiddl.synchronization import Synchronization
from mpiddl.system.traits import OptimizerTraits


@architectures.register("shared")
@dataclass(frozen=True)
class Shared(ServerlessArchitecture):
    """Average updates in the shared memory of one machine."""

    sends_gradients: ClassVar[bool] = True
    global_mean: ClassVar[bool] = True
    shares_memory: ClassVar[bool] = True
    supports_in_place: ClassVar[bool] = True

    def check(
        self, channel: Channel, optimizers: Optimizers, sync: Synchronization, size: int
    ) -> None:
        """Reject compression, staleness and optimizers that cannot be sharded."""
        if not is_uncompressed(channel):
            raise ConfigurationError(
                f"ranks that share memory read updates directly, so {channel} cannot compress "
                "them: use the built-in identity, or allreduce"
            )
        if sync.staleness:
            raise ConfigurationError(
                f"{self} memory holds a single model, but {sync} allows staleness: use bsp or "
                "local:4, or ssp:2 with allreduce"
            )

        outer = optimizers.outer
        if isinstance(outer, InnerOuterPair) or OptimizerTraits(outer).whole_layers:
            raise ConfigurationError(
                f"each rank updates one shard of the {self} model, but {outer} cannot be sharded: "
                "use allreduce"
            )

    def open(self, context: ExchangeContext) -> Exchange:
        """Return the exchange of one bucket."""
        bucket = context.bucket
        if type(self) is Shared and context.comm.size > 1 and has_several_blocks(bucket.g):
            bucket.can_borrow_gradient = bucket.sends_gradient
        return _Exchange(context)


class _Exchange(Exchange):
    pulls_early = True

    def __init__(self, context: ExchangeContext) -> None:
        self.bucket = context.bucket
        self.comm = context.comm

        bucket = context.bucket
        rank = context.comm.rank
        n = context.comm.size
        owned = (shard.part for shard in shards(bucket.span, n, n) if shard.rank == rank)
        shard = next(owned, slice(0, 0))  # in a small bucket, some ranks have no shard
        bucket.borrowed_part = shard  # the other ranks read the rest

        self.blocks = []
        for relative in block_slices(shard.stop - shard.start):
            block = slice(shard.start + relative.start, shard.start + relative.stop)
            x = bucket.synced_x[block]
            updates = [delta[block] for delta in bucket.updates]
            outer = bucket.optimizers.outer.open(x, intersect(bucket.layers, block))
            self.blocks.append((x, updates, outer))

    def push(self, clock: int, is_finite: bool, /) -> None:
        """Do nothing: the update is already in shared memory."""

    def pull(self, through_round: int, /) -> Generator[Wait]:
        yield from self._barrier()
        rank = self.comm.rank
        gradient = self.bucket.g[self.bucket.borrowed_part]
        parts = block_slices(gradient.size)  # for cache locality
        for part, (x, updates, outer) in zip(parts, self.blocks, strict=True):
            mean, *others = updates  # the sum overwrites the first
            if self.bucket.can_borrow_gradient:  # which is only read; the first addition commutes
                mean = updates[0 if rank else 1]
                others[max(rank - 1, 0)] = gradient[part]
            for other in others:
                yield self.comm.add(mean, other)
            divide(mean, self.comm.size)
            apply_optimizer(outer, x, mean, through_round)
        yield from self._barrier()
        self.bucket.x[...] = self.bucket.synced_x

    def _barrier(self) -> Generator[Wait]:
        sync = getattr(self.comm, "sync_memory", lambda: None)  # simulated ranks share a thread
        sync()
        yield from barrier(self.comm)
        sync()

    def close(self) -> Generator[Wait]:
        """Break the reference cycle to release the shared memory without garbage collection."""
        yield from ()
        del self.bucket, self.blocks
