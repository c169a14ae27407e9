"""Backup workers: a round closes without the b slowest workers, whose updates carry over.

Source  Chen, Pan, Monga, Bengio & Jozefowicz, "Revisiting distributed synchronous SGD", 2016,
        Algorithms 3 and 4.  arXiv:1604.00981
Paper   worker i:  read x_t;  push g_i(x_t).
        server, round t:  x_{t+1} = x_t - gam/(n - b) (sum of the first n - b gradients of x_t);
        drop those of earlier rounds
Notation
        t: `round`
        b: `spare`, the number of backup workers
        workers in the round: `joined`
        D_i: push of worker i
        e_i: `late`, the updates of worker i that are not yet accepted
        gam: step size
        `station`: the exchange's context
        `line`: channel state
        `clock`: round index
        `down`: the compression channel of replies
        `near`: the server, if on the worker's own rank
        anchor: the worker's copy of the server's model
        `clocks`: the number of rounds of each worker
        `script`: the event order of an earlier run, to replay
        `outer`: the optimizer that applies a round's aggregated update
Cost    8 more bytes per reply: the round, and whether the push was accepted. Slow workers push in
        fewer rounds; the event log has the counts
Differs from the paper: a late push is dropped only at the end of the run. Worker i sends
D_i = update + e_i and sets e_i <- D_i if it is rejected, otherwise 0. The server replies to a late
push immediately with the latest x, and the worker skips rounds that have closed on all servers.
Non-finite pushes always take effect. Sums use rank order. In the event log, staleness is 0 because
the latest model is read, and delay counts rounds: it is positive for a late push.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from math import nan
from typing import ClassVar

from mpiddl.architecture import ExchangeContext
from mpiddl.architecture.scripts import REMEDY
from mpiddl.architecture.server import Server, Shard, Turns
from mpiddl.architecture.worker import ShardClient
from mpiddl.arrays import Array, finite, namespace, on_host
from mpiddl.comm import Request
from mpiddl.compression import Channel
from mpiddl.errors import ConfigurationError
from mpiddl.event_log import Script

__all__ = ["HEAD", "Backup", "Latecomer", "can_be_followed", "require_rounds"]

HEAD = 8  # bytes of a reply header, two int32: the latest round, and whether the push was accepted


class Latecomer(ShardClient):
    """Shard client that adds a rejected (late) update to its next push."""

    may_be_late: ClassVar[bool] = True
    head: ClassVar[int] = HEAD

    def __init__(
        self, station: ExchangeContext, shard: Shard, down: Channel, near: Server | None
    ) -> None:
        super().__init__(station, shard, down, near)
        self.late: Array = namespace(self.x).zeros_like(self.x)
        self.round, self.asks = -1, False  # round of the last reply; whether a reply is pending

    def push(self, clock: int, finite: bool) -> None:
        """Send the update plus any carried-over updates, unless the round has closed."""
        self.late += self.delta
        self.asks = self.round < clock
        if self.asks:
            self.say(self.late, finite)  # say: encode and send

    def closed(self, clock: int) -> bool:
        """Return whether round `clock` is known to have closed."""
        return self.round >= clock

    def hear(self) -> None:
        """Set the anchor to the reply, if any, and keep the update if it was rejected."""
        if not self.asks:
            return
        self.asks = False
        super().hear()
        # box: the receive buffer
        head = getattr(self.near, "news", None) or on_host(self.box[:HEAD].view("int32"))
        self.round = int(head[0])
        if head[1]:
            self.late[...] = 0
        else:
            # spoken.said(): the last push, decompressed
            self.late[...] = self.spoken.said()


class Backup(Turns):
    """Server with backup workers; a push belongs to the round after the worker's last reply."""

    transient: ClassVar[tuple[str, ...]] = ("letters",)  # not in checkpoints

    def __init__(self, station: ExchangeContext, shard: Shard, down: Channel, spare: int) -> None:
        super().__init__(station, shard, down)
        self.spare, self.round = spare, 0
        self.reached = [-1] * len(self.clocks)  # the round of the last reply to each worker
        self.joined: dict[int, tuple[list[int], Request]] = {}  # rows and pushes of this round
        xp, capacity = namespace(self.x), HEAD + self.lines[0].capacity
        # boxes: receive buffers by sender; letters: reply buffers
        self.letters = {worker: xp.empty(capacity, xp.uint8) for worker in self.boxes}
        self.news = -1, 0  # reply header for the co-located worker
        self.listen()

    def expects(self, worker: int) -> bool:
        """Return whether `worker` has yet to be sent the reply for its final round."""
        return self.reached[worker] + 1 < self.clocks[worker]

    def take(self, worker: int, push: Request) -> None:
        """Add a push to its round, or reject it if that round has closed."""
        clock = self.reached[worker] + 1
        # take_in: count and log the push
        row = self.take_in(worker, clock, self.round - clock, push.nbytes)
        if clock < self.round:
            if not finite(self.heard(worker, push.nbytes)):  # heard: decode the worker's last push
                self.x[...] = nan
            self._reply(worker, row, push, False)
            return
        self.joined[worker] = row, push
        self.limits_changed()

    def limits_changed(self) -> None:
        """Close the round if enough of the active workers have joined it."""
        # limits: the rounds of each worker that others may wait for
        active = sum(self.round < end for end in self.station.limits)
        if len(self.joined) >= max(1, active - self.spare):
            self._close()

    def _close(self) -> None:
        self.mean[...] = 0
        for worker in sorted(self.joined):
            self.mean += self.heard(worker, self.joined[worker][1].nbytes)
        self.mean /= len(self.joined)
        self.outer.apply(self.x, self.mean, self.round)
        self.round += 1
        joined, self.joined = self.joined, {}
        for worker, (row, push) in joined.items():
            self._reply(worker, row, push, True)
        # hold: report the shard to the recorder
        self.hold(sum(min(self.round, end) for end in self.clocks))

    def _reply(self, worker: int, row: list[int], push: Request, taken: bool) -> None:
        self.reached[worker] = self.round - 1
        # say: encode the server's x
        header, (line, payload) = (self.round - 1, int(taken)), self.say(self.lines[worker])
        if worker == self.comm.rank:
            self.news = header
        else:
            message = self.letters[worker][: HEAD + payload.nbytes]
            head = message[:HEAD].view("int32")
            head[0], head[1] = header
            message[HEAD:] = payload
            payload = message
        self.answer(worker, row, 0, line, payload)  # answer: send the reply
        push.finish(push.nbytes)


def require_rounds(
    script: Script, places: Iterable[tuple[int, int]], clocks: Sequence[int], spare: int
) -> None:
    """Raise ConfigurationError unless the servers can process pushes in the order of `script`.

    Parameters
    ----------
    script : mapping
        The order of the workers by (bucket, server).
    places : iterable of tuple
        The (bucket, server) pairs with a nonempty shard.
    clocks : sequence of int
        Number of rounds per worker.
    spare : int
        Number of backup workers.
    """
    if not can_be_followed([script.get(place, ()) for place in places], clocks, spare):
        raise ConfigurationError(
            f"the replay script is not valid for {spare} backup workers and round counts "
            f"{tuple(clocks)}: {REMEDY}"
        )


class _DryRunServer:
    """Dry run of one server: the open round, its workers, and the last reply to each worker."""

    def __init__(self, order: Sequence[int], clocks: Sequence[int], spare: int) -> None:
        # left: the workers whose pushes remain, the next one last
        self.left, self.clocks, self.spare = list(reversed(order)), clocks, spare
        self.round, self.reached, self.joined = 0, [-1] * len(clocks), set[int]()

    def next_of(self, current: Sequence[int]) -> int:
        """Return the next worker if it has pushed, else -1; `current` is each worker's round."""
        worker = self.left[-1] if self.left else -1
        if not 0 <= worker < len(current) or current[worker] >= self.clocks[worker]:
            return -1
        waits = self.reached[worker] == current[worker] - 1 and worker not in self.joined
        return worker if waits else -1

    def take(self, worker: int) -> None:
        """Process the next push, which is from `worker`."""
        self.left.pop()
        answered = {worker}
        if self.reached[worker] + 1 == self.round:
            self.joined.add(worker)
            active = sum(self.round < end for end in self.clocks)
            if len(self.joined) < max(1, active - self.spare):
                return
            answered, self.joined = self.joined, set()
            self.round += 1
        for each in answered:
            self.reached[each] = self.round - 1


def can_be_followed(orders: Sequence[Sequence[int]], clocks: Sequence[int], spare: int) -> bool:
    """Return whether every worker finishes if the servers process pushes in these `orders`.

    Parameters
    ----------
    orders : sequence of sequence of int
        The order of the workers for each bucket and server.
    clocks : sequence of int
        Number of rounds per worker.
    spare : int
        Number of backup workers.
    """
    servers = [_DryRunServer(order, clocks, spare) for order in orders]
    current = [0] * len(clocks)  # the round each worker is pushing
    progressed = True
    while progressed:
        progressed = False
        for server in servers:
            while (worker := server.next_of(current)) >= 0:
                server.take(worker)
                progressed = True
        for worker, clock in enumerate(current):
            reached = min(server.reached[worker] for server in servers)
            if clock < clocks[worker] and reached >= clock:
                current[worker], progressed = reached + 1, True
    ended = all(clock >= end for clock, end in zip(current, clocks, strict=True))
    return ended and not any(server.left for server in servers)
