"""Synchronous gossip: send the model, receive the neighbours' and mix; see gossip.py.

Notation
        `station`: the exchange's context
        `lane`: the bucket's state
        `anchor`: the last synchronized model
        `line`: channel state
        `clock`: round index
        `delta`: the update of the round, anchor - x
        `outer`: the optimizer that applies a round's aggregated update
"""

from __future__ import annotations

from collections.abc import Generator, Sequence
from dataclasses import dataclass
from typing import ClassVar

from mpiddl.architecture import ExchangeContext
from mpiddl.architecture.topology import Matrix
from mpiddl.arrays import Array, namespace
from mpiddl.comm.engine import Handle, Task, Wait
from mpiddl.compression import ChannelState
from mpiddl.replica import Exchange

__all__ = ["GossipExchange", "Mixer", "Round"]


@dataclass(frozen=True)
class Round:
    """One rank's weights and neighbours in one gossip step.

    Parameters
    ----------
    weights : sequence of float
        Its row of W (n,).
    dests, sources : sequence of int
        Its out- and in-neighbours, in cyclic order so that senders do not contend for a receiver.
    """

    weights: Sequence[float]
    dests: Sequence[int]
    sources: Sequence[int]

    @classmethod
    def of(cls, w: Matrix, me: int) -> Round:
        """Return the weights and neighbours of rank `me` in the mixing matrix `w` (n, n)."""
        n = len(w)
        dests = [(me + k) % n for k in range(1, n) if w[(me + k) % n, me]]
        sources = [(me - k) % n for k in range(1, n) if w[me, (me - k) % n]]
        return cls(w[me].tolist(), dests, sources)


class Mixer:
    """Gossip averaging of one bucket, with receive buffers for vectors like `start` (b,).

    Parameters
    ----------
    station : ExchangeContext
        The context of this bucket and rank.
    start : array (b,)
        Initial reference vector, identical on all ranks.
    matrices : sequence of float64 array (n, n)
        Mixing matrices, used cyclically.
    gamma : float
        Consensus step size.
    """

    transient: ClassVar[tuple[str, ...]] = ("boxes", "mixed", "part")  # not in checkpoints

    def __init__(
        self, station: ExchangeContext, start: Array, matrices: Sequence[Matrix], gamma: float = 1.0
    ) -> None:
        xp, me = namespace(start), station.comm.rank
        self.comm, self.gamma = station.comm, gamma
        self.rounds = [Round.of(w, me) for w in matrices]
        # one channel state per matrix, so that sender and receivers see the same message sequence
        self.lines = [station.line(start, start, shard) for shard in range(len(matrices))]
        self.line = self.lines[0]
        sources = {source for one in self.rounds for source in one.sources}
        # boxes: receive buffers by sender
        self.boxes = {source: xp.empty(self.line.capacity, xp.uint8) for source in sources}
        # the weighted sum, and a scratch vector
        self.mixed, self.part = xp.empty_like(start), xp.empty_like(start)
        self.multiply = xp.multiply

    def mix(self, clock: int, model: Array, finite: bool) -> Task[Array]:
        """Mix `model` (b,) with the neighbours' models of this round.

        A non-finite model bypasses the channel's state. The result is valid until the next call.
        """
        at = clock % len(self.rounds)
        line, neighbours = self.lines[at] if finite else self.lines[at].direct, self.rounds[at]
        payload = line.send(model)
        sends = [self.comm.isend(payload, dest) for dest in neighbours.dests]
        receives = {
            source: self.comm.irecv(self.boxes[source], source) for source in neighbours.sources
        }
        yield [*receives.values(), *sends]
        self.begin()
        for source in sorted([self.comm.rank, *receives]):
            if source == self.comm.rank:
                decoded = line.said()  # said(): the last message sent, decompressed
            else:
                decoded = line.receive(source, self.boxes[source][: receives[source].nbytes])
            self.add(neighbours.weights[source], decoded)
        return self.end(line, model)

    def begin(self) -> None:
        """Reset the weighted sum."""
        self.mixed[...] = 0

    def add(self, weight: float, said: Array) -> None:
        """Add the decompressed model `said` (b,) to the weighted sum."""
        self.multiply(said, weight, out=self.part)
        self.mixed += self.part

    def end(self, line: ChannelState, model: Array) -> Array:
        """Return model + gamma (weighted sum - h), where h is `model` (b,) as sent on `line`."""
        # rows of W sum to 1; if h is the model and gamma is 1, the sum is bitwise unchanged
        self.multiply(line.said(), -self.gamma, out=self.part)
        self.part += model
        self.mixed *= self.gamma
        self.mixed += self.part
        return self.mixed


class GossipExchange(Exchange):
    """Synchronous gossip of one bucket on one rank.

    Parameters
    ----------
    station : ExchangeContext
        The context of this bucket and rank.
    matrices : sequence of float64 array (n, n)
        Mixing matrices, used cyclically.
    gamma : float
        Consensus step size.
    adapt_later : bool
        Whether to mix the models from before the step and apply the step afterwards (cta).
    """

    transient: ClassVar[tuple[str, ...]] = ("part",)

    def __init__(
        self, station: ExchangeContext, matrices: Sequence[Matrix], gamma: float, adapt_later: bool
    ) -> None:
        self.engine, self.lane, self.adapt_later = station.engine, station.lane, adapt_later
        self.mixer = Mixer(station, station.lane.x, matrices, gamma)
        self.part = self.mixer.part
        self.clock = -1  # the last round sent
        self.handle: Handle[Array]

    def push(self, clock: int, finite: bool) -> None:
        """Send the model, or the NaN update after divergence."""
        self.clock = clock
        task = self.mixer.mix(clock, self.model(finite), finite)
        self.handle = self.engine.start(task, f"gossip of round {clock}")

    def pull(self, at_least: int) -> Generator[Wait, None, None]:
        """Wait for the neighbours' models of this round and apply the mixed model."""
        yield self.handle
        self.move(self.handle.value)

    def model(self, finite: bool) -> Array:
        """Return the vector (b,) to mix."""
        if not finite:
            return self.lane.delta
        return self.lane.anchor if self.adapt_later else self.lane.x

    def move(self, mixed: Array) -> None:
        """Apply the model `mixed` (b,) through the outer optimizer."""
        lane = self.lane
        namespace(lane.x).subtract(lane.anchor, mixed, out=self.part)
        if self.adapt_later:
            self.part += lane.delta
        lane.outer.apply(lane.anchor, self.part, self.clock)
        lane.x[...] = lane.anchor
