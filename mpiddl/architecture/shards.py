"""How a bucket is divided among servers, and the channels to and from each shard.

A bucket of b = q S + r entries gives each of the S servers q consecutive entries, and r of them one
more. The extra entries are assigned round-robin across buckets, so the servers' totals differ by at
most one.
"""

from dataclasses import dataclass, replace

from mpiddl.architecture import ExchangeContext
from mpiddl.arrays import Array
from mpiddl.compression import Channel, ChannelState, avoid_copies


@dataclass(frozen=True)
class Shard:
    """The nonempty `part` of a bucket that server number `server` holds, on rank `rank`."""

    server: int
    rank: int
    part: slice


def shards(span: slice, servers: int, size: int) -> tuple[Shard, ...]:
    """Return the shards of the bucket at `span` of the flat vector, among `size` ranks.

    With s servers, shards have ceil(b/s) and then floor(b/s) entries, starting at server span.start
    mod s. If b < s, only b servers get a shard.
    """
    base_size, remainder = divmod(span.stop - span.start, servers)
    found = []
    for server in range(servers):
        block = (server - span.start) % servers
        start = block * base_size + min(block, remainder)
        part = slice(start, start + base_size + (block < remainder))
        if part.stop > part.start:
            found.append(Shard(server, size - servers + server, part))
    return tuple(found)


def open_uplink(context: ExchangeContext, shard: Shard, like: Array, models: bool) -> ChannelState:
    """Return a shard's uplink channel state; if `models`, `like` (b,) is its first reference."""
    state = context.open_channel(like, like if models else None, 2 * shard.server)
    bucket = context.bucket
    return avoid_copies(state, bucket.in_place or bucket.keeps_update)  # a worker awaits the reply


def open_downlink(
    context: ExchangeContext, shard: Shard, channel: Channel, x0: Array
) -> ChannelState:
    """Return a shard's downlink channel state, with initial reference `x0` (b,)."""
    state = replace(context, channel=channel).open_channel(x0, start=x0, shard=2 * shard.server + 1)
    return avoid_copies(state)
