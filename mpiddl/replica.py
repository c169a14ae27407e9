"""A worker's model replica, its per-bucket state, and credit-based scheduling of buckets.

    x       (d,) the model at which gradients are computed
    anchor  (d,) the model at the last synchronization; x itself without an inner optimizer
    g       (d,) the gradient of the current step, written by the problem
    delta   (d,) the update of the current round, which is exchanged

With an inner optimizer, the worker updates x locally and delta = anchor - x. Otherwise delta is the
mean gradient of the round, and with one step per round it is the same array as g. A `BucketState`
(`lane` in the API) holds one bucket of each vector and all related state, so every algorithm is
written for a single flat vector.

`Credit` limits the bytes in flight and sends buckets in priority order:

Source  Peng et al., "A generic communication scheduler for distributed DNN training acceleration"
        (ByteScheduler), SOSP 2019;  Jayarajan et al., "Priority-based parameter propagation for
        distributed DNN training" (P3), MLSys 2019.  arXiv:1905.03960
Paper   send the ready bucket of the earliest layer while at most `credit` bytes are in flight,
        because the next forward pass needs the earliest layers first
Notation
        credit: `limit`
        bytes in flight: `spent`
        `clock`: round index
        inner, outer optimizer: applied at each local step, and to a round's aggregated update
Safety  Ranks schedule independently, so one could block in bucket 3 and another in bucket 1, each
        without credit for the other's bucket. Therefore a bucket whose predecessors are all
        complete needs no credit. Let k be the first bucket that is incomplete on some rank. Every
        rank starts it once its gradient is ready, and gradients never wait for buckets of their own
        round, so k completes. This needs no master, fixed order or extra messages; at most `limit`
        bytes plus one bucket are in flight.
Differs from the paper: no master schedules the all-reduces. Bytes are counted before compression.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator
from heapq import heappop, heappush
from typing import ClassVar, Protocol

from mpiddl.arrays import Array, finite, namespace
from mpiddl.comm import Communicator, Request
from mpiddl.comm.engine import Engine, Task, Wait
from mpiddl.errors import ProtocolError
from mpiddl.layout import Bucket, Plan
from mpiddl.optim import Optimizers

__all__ = ["BucketState", "Credit", "Exchange", "Lane", "Lanes", "Replica"]


class Exchange(Protocol):
    """The communication of one bucket on one rank, as implemented by an architecture.

    If `early` is set, the pull happens before a round starts rather than when a layer is needed,
    because the reply may show that this round is already closed.

    Checkpoints save an exchange's attributes (see `mpiddl.checkpoint.state`), so its background
    tasks must keep no state in local variables while they wait for the next message.
    """

    early: bool = False

    def push(self, clock: int, finite: bool) -> None:
        """Start sending this round's update; a non-finite one bypasses the channel's state."""

    def closed(self, clock: int) -> bool:
        """Return whether round `clock` has closed without this rank, which may then skip it."""
        return False

    def arrive(self) -> Generator[Wait, None, None]:
        """Wait for the last push to complete; only called if the plan has a credit limit."""
        yield from ()

    def pull(self, at_least: int) -> Generator[Wait, None, None]:
        """Wait for all peers' updates of rounds <= `at_least` and apply them to x.

        Called once per round. Between steps, only this method writes x and anchor, through the
        outer optimizer.
        """

    def flush(self) -> Generator[Wait, None, None]:
        """Apply the rounds that earlier pulls left pending; follows this rank's last pull."""
        yield from ()

    def limits_changed(self) -> None:
        """Stop waiting for the workers that have reached their `ExchangeContext.limits`."""
        return

    def settle(self) -> Generator[Wait, None, None]:
        """Receive what is still in flight once all workers have stopped, without changing x."""
        yield from ()

    def close(self) -> Generator[Wait, None, None]:
        """Complete the communication that peers still expect after this rank's last round.

        There is none if the last pull received all updates.
        """
        yield from ()


class Replica:
    """The four vectors of one worker, with the dtype and device of the initial model `x0` (d,).

    With `accumulate`, delta is separate from the gradient. `moves` is true if the worker takes
    local steps; otherwise x and anchor are the same array, which saves a copy. If `near` is given,
    its ranks share the anchor and each other's updates `said` in memory, and delta is this rank's
    row.
    """

    def __init__(
        self, x0: Array, accumulate: bool, moves: bool = True, near: Communicator | None = None
    ) -> None:
        zeros = namespace(x0).zeros_like
        rows, rank = ([zeros(x0), zeros(x0)], 0) if near is None else (near.shared(x0), near.rank)
        self.said, self.anchor = rows[:-1], rows[-1]
        self.anchor[...] = x0  # in shared memory, all ranks write the same values
        self.x = x0.copy() if moves else self.anchor
        self.delta = self.said[rank]
        self.g = zeros(x0) if accumulate else self.delta
        self._shares = near is not None

    @classmethod
    def of_gradient(cls, g: Array) -> Replica:
        """Return a replica whose four vectors are all `g` (d,), for averaging it in place."""
        replica = cls(g[:0], accumulate=False, moves=False)
        replica.x = replica.anchor = replica.g = replica.delta = g
        replica.said = [g]
        return replica

    def model(self) -> Array:
        """Return x (d,), or a copy if it may be in shared memory."""
        return self.x.copy() if self._shares else self.x


class BucketState:
    """The state of one bucket on one rank; its vectors (b,) are views into the replica.

    `layers` are the slices of the layers within the bucket, `seats` the inner and outer optimizer,
    and `said` the updates of all ranks that share memory.
    """

    # not in checkpoints
    transient: ClassVar[tuple[str, ...]] = (
        "x",
        "anchor",
        "g",
        "delta",
        "said",
        "layers",
        "checks_finite",
    )
    checks_finite = True  # False where the caller handles a non-finite mean

    def __init__(
        self,
        replica: Replica,
        bucket: Bucket,
        layers: tuple[slice, ...],
        seats: Optimizers,
        accumulates: bool,
    ) -> None:
        span = bucket.span
        self.bucket, self.layers, self.seats = bucket, layers, seats
        self.accumulates = accumulates
        self.x, self.anchor = replica.x[span], replica.anchor[span]
        self.g, self.delta = replica.g[span], replica.delta[span]
        self.said = [delta[span] for delta in replica.said]
        self.inner, self.outer = seats.open(self.x, layers)
        self.exchange: Exchange  # set later, since the exchange is built from this object
        self.pushed = self.pulled = -1  # the last rounds sent and applied

    def absorb(self, step: int, h: int, steps: int) -> None:
        """Apply or accumulate the gradient of `step`, local step `h` of `steps` in its round."""
        if self.inner is not None:
            self.inner.apply(self.x, self.g, step)
        elif self.accumulates:
            if h == 0:
                self.delta[...] = 0
            self.g /= steps
            self.delta += self.g

    def push(self, clock: int, lost: bool = False) -> bool:
        """Send this round's update (NaN if `lost`, i.e. diverged); return whether it is finite."""
        if self.inner is not None:
            namespace(self.x).subtract(self.anchor, self.x, out=self.delta)
        is_finite = not lost and (not self.checks_finite or finite(self.delta))
        if not is_finite:
            self.delta[...] = float("nan")  # so that any compressor propagates the divergence
        self.pushed = clock
        self.exchange.push(clock, is_finite)
        return is_finite

    def skip(self, clock: int) -> None:
        """Skip round `clock`, which closed without this rank."""
        self.pushed = self.pulled = clock

    def pull(self, clock: int, at_least: int) -> Generator[Wait, None, None]:
        """Apply the exchange of round `clock` once; raise ProtocolError if it was not pushed."""
        if self.pushed < clock:
            layers = ", ".join(map(str, self.bucket.layers))
            raise ProtocolError(f"the gradient did not yield READY for all of layers {layers}")
        if self.pulled < clock:
            self.pulled = clock
            yield from self.exchange.pull(at_least)


class Lanes:
    """The bucket states of a plan, indexed by layer."""

    def __init__(self, plan: Plan, lanes: Iterable[BucketState]) -> None:
        self.all, self.credit = tuple(lanes), plan.credit
        layers = range(max(bucket.layers.stop for bucket in plan.buckets))
        self._touching = tuple(
            tuple(self.all[bucket.index] for bucket in plan.touching(layer)) for layer in layers
        )
        self._missing = [0] * len(self.all)

    def __iter__(self) -> Iterator[BucketState]:
        return iter(self.all)

    def touching(self, layer: int) -> tuple[BucketState, ...]:
        """Return the buckets that overlap `layer`."""
        return self._touching[layer]

    def completed_by(self, layer: int) -> Iterator[BucketState]:
        """Mark `layer` as ready and yield the buckets that this completes."""
        for lane in self._touching[layer]:
            index = lane.bucket.index  # a count of 0 means a new step, with all layers pending
            self._missing[index] = (self._missing[index] or len(lane.bucket.layers)) - 1
            if self._missing[index] == 0:
                yield lane


class Credit:
    """Priority scheduler that limits the bytes one rank has in flight.

    Parameters
    ----------
    engine : Engine
        Runs the tasks of this rank.
    limit : int
        Maximum number of bytes in flight.
    pieces : int
        Number of buckets; each is sent once per round and completes before the next round's sends.
    """

    def __init__(self, engine: Engine, limit: int, pieces: int) -> None:
        self.engine, self.limit, self.pieces = engine, limit, pieces
        self.spent = 0
        self.ready: list[tuple[int, int, Request]] = []  # heap of (bucket, bytes, start request)
        self.back: set[int] = set()  # buckets completed in this round
        self.first = 0  # the first incomplete bucket

    def over(self, lane: BucketState) -> Exchange:
        """Wrap the exchange of bucket `lane` so that its pushes wait for credit."""
        return _CreditLimited(self, lane)

    def ask(self, piece: int, nbytes: int) -> Request:
        """Return a request that completes when bucket `piece` may be sent."""
        turn = Request(f"credit for bucket {piece}")
        heappush(self.ready, (piece, nbytes, turn))
        self._let()
        return turn

    def give_back(self, piece: int, nbytes: int) -> None:
        """Release the credit of the completed bucket `piece` and start waiting buckets."""
        self.spent -= nbytes
        self.back.add(piece)
        while self.first in self.back:
            self.first += 1
        if self.first == self.pieces:
            self.first = 0
            self.back.clear()
        self._let()

    def _let(self) -> None:
        """Start the waiting buckets in priority order, as far as the credit allows."""
        while self.ready:
            piece, nbytes, turn = self.ready[0]
            if self.spent + nbytes > self.limit and piece != self.first:
                return
            heappop(self.ready)
            self.spent += nbytes
            turn.finish()


class _CreditLimited(Exchange):
    transient: ClassVar[tuple[str, ...]] = ("credit",)

    def __init__(self, credit: Credit, lane: BucketState) -> None:
        self.credit, self.exchange = credit, lane.exchange
        self.piece, self.nbytes = lane.bucket.index, int(lane.x.nbytes)
        self.early = lane.exchange.early
        self.transfer: Request = Request(done=True)

    def push(self, clock: int, finite: bool) -> None:
        name = f"bucket {self.piece} of round {clock}"
        self.transfer = self.credit.engine.start(self._transfer(clock, finite), name)

    def _transfer(self, clock: int, finite: bool) -> Task[None]:
        yield self.credit.ask(self.piece, self.nbytes)
        self.exchange.push(clock, finite)
        yield from self.exchange.arrive()
        self.credit.give_back(self.piece, self.nbytes)

    def closed(self, clock: int) -> bool:
        return self.exchange.closed(clock)

    def pull(self, at_least: int) -> Generator[Wait, None, None]:
        yield self.transfer
        yield from self.exchange.pull(at_least)

    def flush(self) -> Generator[Wait, None, None]:
        yield from self.exchange.flush()

    def limits_changed(self) -> None:
        self.exchange.limits_changed()

    def settle(self) -> Generator[Wait, None, None]:
        yield from self.exchange.settle()

    def close(self) -> Generator[Wait, None, None]:
        yield from self.exchange.close()


Lane = BucketState  # former name
