"""Parameter server: workers push updates, and servers reply with the global model.

Source  Li et al., "Scaling distributed machine learning with the parameter server", OSDI 2014;
        with local:H it is federated averaging: McMahan et al., "Communication-efficient learning
        of deep networks from decentralized data", AISTATS 2017.  arXiv:1602.05629
Paper   worker i:  push D_i;  x_i <- pull.      server:  x <- outer(x, pushed updates)
Notation
        D_i: `lane.delta`, compressed
        x_i: `lane.x`
        x: `Server.x`, a shard of the model
        `station`: the exchange's context
        `lane`: the bucket's state or index
        `seats`: the inner and outer optimizers
        `clocks`: the number of rounds of each worker
        `script`: the event order of an earlier run, to replay
Cost    per round and worker, one payload and one reply per server; none for a co-located server
Differs from the paper: the server replies to each push with its shard, so there is one pull per
push. Every bucket is sharded across all servers.

The servers are in server.py and backup.py, the worker side in worker.py.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import ClassVar

from mpiddl.architecture import ExchangeContext, architectures
from mpiddl.architecture.backup import Backup, Latecomer, require_rounds
from mpiddl.architecture.checks import require_answers
from mpiddl.architecture.scripts import require_orders
from mpiddl.architecture.server import AsyncServer, Server, Shard, SyncServer, shards
from mpiddl.architecture.worker import ServedExchange, ShardClient
from mpiddl.compression import Channel
from mpiddl.compression.channels import parse_channel
from mpiddl.errors import ConfigurationError
from mpiddl.event_log import Script
from mpiddl.optim import Optimizers
from mpiddl.registry import Described
from mpiddl.replica import Exchange
from mpiddl.synchronization import Synchronization

__all__ = ["ParameterServer", "Served"]


@dataclass(frozen=True, kw_only=True)
class Served(Described):
    """Base class for parameter-server architectures; subclasses choose the server and client.

    Parameters
    ----------
    servers : int
        Number of dedicated servers (the last ranks); with 0, every rank is worker and server.
    down : str
        The compression channel of the replies, such as ``diff+topk:0.1``.

    Raises
    ------
    ConfigurationError
        If `servers` is not a nonnegative integer, or `down` cannot transmit models.
    """

    servers: int = 0
    down: str = "identity"

    served: ClassVar[bool] = True  # servers hold the global model
    one_mean: ClassVar[bool] = False  # whether all ranks compute the same mean
    sees: ClassVar[bool] = False  # whether ranks read each other's updates from shared memory
    gradients: ClassVar[bool] = True  # gradients or updates are exchanged, not models

    def __post_init__(self) -> None:
        if type(self.servers) is not int or self.servers < 0:
            raise ConfigurationError(
                f"{self.name} requires servers to be an integer of at least 0, got "
                f"{self.servers!r}: use servers=2, or omit it to make every rank both worker and "
                "server"
            )
        require_answers(str(self.down))  # the downlink channel must be able to carry models

    def check(self, channel: Channel, seats: Optimizers, sync: Synchronization, size: int) -> None:
        """Reject an outer optimizer that needs whole layers if sharding splits them."""
        if getattr(seats.outer, "whole_layers", False) and (self.servers or size) > 1:
            raise ConfigurationError(
                f"{seats.outer} requires whole layers, but they are sharded across "
                f"{self.servers or size} servers: use servers=1, or make it the inner optimizer, "
                f"as in {seats.outer}>sgd:1"
            )

    def agreed(self, size: int) -> str:
        """Return an empty string: there is no external state."""
        return ""

    def chance(self, sync: Synchronization) -> bool:
        """Return whether results depend on the order of pushes, which they do with staleness."""
        return sync.staleness > 0

    def check_script(
        self,
        script: Script,
        spans: Sequence[slice],
        size: int,
        clocks: Sequence[int],
        sync: Synchronization,
    ) -> None:
        """Check that the servers can process pushes in the order of the replay script."""
        require_orders(script, self.places(spans, size), clocks, sync.at_least)

    def places(self, spans: Sequence[slice], size: int) -> dict[tuple[int, int], int]:
        """Return the rank of each server with a nonempty shard, by (bucket, server)."""
        return {
            (lane, one.server): one.rank
            for lane, span in enumerate(spans)
            for one in self.shards(span, size)
        }

    def shards(self, span: slice, size: int) -> tuple[Shard, ...]:
        """Return the shards of the bucket at `span` of the flat vector."""
        return shards(span, self.servers or size, size)

    def serve(self, station: ExchangeContext, shard: Shard, down: Channel) -> Server:
        """Return the server of a shard, which replies through the channel `down`."""
        return (AsyncServer if station.sync.staleness else SyncServer)(station, shard, down)

    def work(
        self, station: ExchangeContext, shard: Shard, down: Channel, near: Server | None
    ) -> ShardClient:
        """Return the worker's client for a shard; `near` is its server if co-located."""
        return ShardClient(station, shard, down, near)

    def open(self, station: ExchangeContext) -> Exchange:
        """Return the exchange of one bucket for a worker, a server or both."""
        size, me = station.comm.size, station.comm.rank
        down, bucket_shards = parse_channel(self.down), self.shards(station.lane.bucket.span, size)
        local_servers = {
            one.server: self.serve(station, one, down) for one in bucket_shards if one.rank == me
        }
        rotated = sorted(bucket_shards, key=lambda one: (one.server - me) % (self.servers or size))
        is_worker = me < len(station.recorder.clocks)
        clients = [
            self.work(station, one, down, local_servers.get(one.server))
            for one in rotated
            if is_worker
        ]
        return ServedExchange(clients, list(local_servers.values()))


@architectures.register("ps")
@dataclass(frozen=True, kw_only=True)
class ParameterServer(Served):
    """Sharded parameter server, optionally with backup workers.

    Parameters
    ----------
    servers, down
        As in `Served`.
    backup : int
        Number b of workers that a round does not wait for, less than the number of workers.

    Raises
    ------
    ConfigurationError
        As in `Served`, or if `backup` is not an integer of at least 0.
    """

    backup: int = 0

    def __post_init__(self) -> None:
        super().__post_init__()
        if type(self.backup) is not int or self.backup < 0:
            raise ConfigurationError(
                "ps requires the number of backup workers to be an integer of at least 0, got "
                f"{self.backup!r}: use ps:backup=1, or omit it to wait for all workers"
            )

    def check(self, channel: Channel, seats: Optimizers, sync: Synchronization, size: int) -> None:
        """Run the checks of `Served`, and validate the use of backup workers."""
        super().check(channel, seats, sync, size)
        if self.backup and sync.staleness:
            raise ConfigurationError(
                f"{sync} has no synchronous rounds, so it cannot use {self.backup} backup workers: "
                "use bsp or local:H, or omit backup"
            )
        if self.backup and self.backup >= size - self.servers:
            raise ConfigurationError(
                f"a round needs at least one worker, but there are {size - self.servers} workers "
                f"and backup={self.backup}: set backup below the number of workers"
            )

        if self.backup and getattr(channel, "momentum", False):
            raise ConfigurationError(
                f"backup workers resend late updates, which {channel} would add to its momentum "
                f"twice: use ef+{channel.compressor}, or omit backup"
            )

    def chance(self, sync: Synchronization) -> bool:
        """Return whether results depend on timing, due to staleness or backup workers."""
        return self.backup > 0 or super().chance(sync)

    def check_script(
        self,
        script: Script,
        spans: Sequence[slice],
        size: int,
        clocks: Sequence[int],
        sync: Synchronization,
    ) -> None:
        """Check that the servers can process pushes in the order of the replay script."""
        if self.backup:
            require_rounds(script, self.places(spans, size), clocks, self.backup)
        else:
            super().check_script(script, spans, size, clocks, sync)

    def serve(self, station: ExchangeContext, shard: Shard, down: Channel) -> Server:
        """Return the server of a shard."""
        if self.backup:
            return Backup(station, shard, down, self.backup)
        return super().serve(station, shard, down)

    def work(
        self, station: ExchangeContext, shard: Shard, down: Channel, near: Server | None
    ) -> ShardClient:
        """Return the worker's client for a shard."""
        # Latecomer: a client that adds a rejected update to its next push
        return (Latecomer if self.backup else ShardClient)(station, shard, down, near)
