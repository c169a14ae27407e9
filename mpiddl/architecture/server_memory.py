"""How a synchronous server saves memory: it replies from x itself, and steps block by block."""

from collections.abc import Iterable

from mpiddl.architecture import ExchangeContext
from mpiddl.architecture.server_messages import Reply
from mpiddl.architecture.server_update import SyncServer, apply_mean
from mpiddl.architecture.shards import Shard
from mpiddl.arrays import Array, has_several_blocks, short_blocks
from mpiddl.compression import Channel, avoid_copies, is_uncompressed
from mpiddl.optim import is_plain_sgd


def open_sync_server(context: ExchangeContext, shard: Shard, down: Channel) -> SyncServer:
    """Return the synchronous server of `shard`, with each saving that applies to it."""
    bucket = context.bucket
    steps_by_blocks = (
        has_several_blocks(bucket.synced_x[shard.part])
        and is_uncompressed(context.channel)
        and is_plain_sgd(bucket.optimizers.outer)
    )
    server = (BlockwiseSyncServer if steps_by_blocks else SyncServer)(context, shard, down)

    # x stays until all have their replies. But the co-located worker may read its last one late,
    # while others go on.
    end_together = min(server.clocks) == max(server.clocks)
    if bucket.in_place or (end_together and has_several_blocks(bucket.x)):
        avoid_copies(server.reply_state, in_place=True)
    return server


class BlockwiseSyncServer(SyncServer):
    """Applies each block of the mean while it is in the cache, and never stores the whole."""

    def aggregate(self, pushes: Iterable[Array], count: float, clock: int) -> Reply:
        """Apply the mean of the uncompressed pushes of round `clock`; return the encoded reply."""
        vectors = list(pushes)
        for part, x, mean in short_blocks(self.x):
            apply_mean(self.outer, x, [push[part] for push in vectors], count, mean, clock)
        return self.encode_model(self.reply_state)
