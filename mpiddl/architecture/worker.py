"""The worker side of a parameter server: one client per shard of a bucket.

Notation
        `station`: the exchange's context
        `lane`: the bucket's state
        `anchor`: the last synchronized model
        `line`: channel state
        `clock`: round index
        `delta`: the update of the round
"""

from __future__ import annotations

from collections.abc import Generator
from typing import ClassVar

from mpiddl.architecture import ExchangeContext
from mpiddl.architecture.server import PULL, PUSH, Server, Shard, down_line, up_line
from mpiddl.arrays import Array, namespace
from mpiddl.comm import Request
from mpiddl.comm.engine import Wait
from mpiddl.compression import Channel, ChannelState
from mpiddl.replica import Exchange

__all__ = ["End", "ServedExchange", "ShardClient"]


class ShardClient:
    """A worker's connection to the server of one shard.

    Parameters
    ----------
    station : ExchangeContext
        The context of this bucket and rank.
    shard : Shard
        The shard to exchange.
    down : Channel
        The compression channel of the server's replies.
    near : Server or None
        The server if it is co-located on this rank, in which case no messages are sent.
    """

    may_be_late: ClassVar[bool] = False  # whether a round can close without this worker
    models: ClassVar[bool] = False  # whether workers send models; references then start at x0
    head: ClassVar[int] = 0  # header bytes of a reply
    # not in checkpoints
    transient: ClassVar[tuple[str, ...]] = ("x", "anchor", "delta", "box", "near", "spoken")

    def __init__(
        self, station: ExchangeContext, shard: Shard, down: Channel, near: Server | None = None
    ) -> None:
        lane, part = station.lane, shard.part
        self.comm, self.rank, self.near = station.comm, shard.rank, near
        self.x, self.anchor, self.delta = lane.x[part], lane.anchor[part], lane.delta[part]
        # channel states to the server (up) and from it (down)
        self.up = up_line(station, shard, self.x, self.models)
        self.down = down_line(station, shard, down, self.anchor)
        self.spoken: ChannelState = self.up  # the channel state of the last push
        xp = namespace(self.anchor)
        self.box = xp.empty(self.head + self.down.capacity, xp.uint8)  # the receive buffer
        self.answer = Request(done=True)  # the reply to the last push

    def push(self, clock: int, finite: bool) -> None:
        """Send the update."""
        self.say(self.delta, finite)

    def say(self, v: Array, finite: bool) -> None:
        """Send `v` (b,); a non-finite vector bypasses the channel's state."""
        self.spoken = self.up if finite else self.up.direct
        payload = self.spoken.send(v)
        if self.near is not None:
            self.answer = self.near.push(self.spoken)
        else:
            self.answer = self.comm.irecv(self.box, self.rank, PULL)
            self.comm.isend(payload, self.rank, PUSH)

    def closed(self, clock: int) -> bool:
        """Return whether the server has closed round `clock` without this worker."""
        return False

    def pull(self) -> None:
        """Set the anchor and x to the server's reply."""
        self.hear()
        self.x[...] = self.anchor

    def hear(self) -> None:
        """Decode the server's reply into the anchor."""
        if self.near is not None:
            self.anchor[...] = self.near.told  # told: its reply, already decoded
        else:
            payload = self.box[self.head : self.answer.nbytes]
            self.anchor[...] = self.down.receive(self.rank, payload)


class ServedExchange(Exchange):
    """One bucket on one rank: a worker's clients (`ends`), the local servers, or both."""

    def __init__(self, ends: list[ShardClient], servers: list[Server]) -> None:
        self.ends, self.servers = ends, servers
        # whether to pull before a round starts, to learn if it has already closed
        self.early = any(client.may_be_late for client in ends)

    def push(self, clock: int, finite: bool) -> None:
        """Push to every server."""
        for client in self.ends:
            client.push(clock, finite)

    def closed(self, clock: int) -> bool:
        """Return whether every server has closed round `clock` without this rank."""
        return all(client.closed(clock) for client in self.ends)

    def arrive(self) -> Generator[Wait, None, None]:
        """Wait for all replies."""
        yield [client.answer for client in self.ends]

    def pull(self, at_least: int) -> Generator[Wait, None, None]:
        """Wait for and apply the replies; the servers enforce the staleness bound."""
        yield from self.arrive()
        for client in self.ends:
            client.pull()

    def limits_changed(self) -> None:
        """Notify the servers on this rank."""
        for server in self.servers:
            server.limits_changed()

    def close(self) -> Generator[Wait, None, None]:
        """Wait until the servers on this rank have replied to all pushes."""
        for server in self.servers:
            yield server.tasks


End = ShardClient  # former name
