"""Discrete-event network model of the simulator.

Idea    Transfers, additions and computations are events in one heap, ordered by (time, sequence
        number). Processing an event completes its requests. Nothing depends on hashes, threads or
        wall-clock time, so runs are deterministic.
Cost    A message of m bytes takes alpha + beta m, and adding m bytes takes gamma m.
Ports   Each rank has one send port and one receive port (full duplex). A transfer starts once both
        sides are posted (rendezvous). Like a stream of packets, it uses every gap in which earlier
        transfers leave both ports free, so no gap is lost for being a few bytes too short.
        Simultaneous matches are served in the order of their sends, and simultaneous sends
        round-robin over the ranks.
Data    Copied once, on arrival, from the send buffer to the receive buffer. Reusing a send buffer
        too early corrupts the message, as it may on a real network.
Delays  With `shuffle`, each transfer gets a random delay between a microsecond and a second.
        Messages with the same source, destination, tag and bucket stay in order, as under MPI.
Source  Hockney, "The communication challenge for MPP", 1994 (time of a message).
"""

from bisect import bisect
from collections import defaultdict, deque
from dataclasses import dataclass
from heapq import heappop, heappush
from random import Random
from typing import NamedTuple, TypeAlias

from mpiddl.arrays import Array
from mpiddl.comm import Request, Traffic
from mpiddl.errors import BufferMismatch, ConfigurationError, ProtocolError

Interval: TypeAlias = tuple[float, float]  # start and end
Port: TypeAlias = list[Interval]  # when it is busy, in order

# Relative to the current time, a shorter remainder of a transfer is a rounding error.
TIME_RTOL = 1e-13


def fill_gaps(one: Port, other: Port, now: float, seconds: float) -> Interval:
    """Reserve the first `seconds` from `now` in which both ports are free; return their span."""
    for port in (one, other):
        while port and port[0][1] <= now:
            port.pop(0)

    pieces = []
    start = now
    if one or other:
        for busy_from, busy_until in sorted(one + other):
            if start + seconds <= busy_from * (1 + TIME_RTOL):
                break
            if busy_from > start * (1 + TIME_RTOL):
                pieces.append((start, busy_from))
                seconds -= busy_from - start
            start = max(start, busy_until)
    pieces.append((start, start + seconds))

    if seconds:
        for piece in pieces:
            _occupy(one, piece)
            _occupy(other, piece)
    return pieces[0][0], start + seconds


def _occupy(port: Port, interval: Interval) -> None:
    """Add a busy `interval` to `port`. Joining it to its neighbours keeps the list short."""
    if not port:
        port.append(interval)
        return

    start, end = interval
    index = bisect(port, interval)
    if index < len(port) and port[index][0] <= end:
        end = max(end, port.pop(index)[1])
    if index and port[index - 1][1] >= start:
        port[index - 1] = (port[index - 1][0], end)
    else:
        port.insert(index, (start, end))


def reserve(one: Port, other: Port, now: float, seconds: float) -> float:
    """Like `fill_gaps`, but return only the start time."""
    return fill_gaps(one, other, now, seconds)[0]


Envelope: TypeAlias = tuple[int, int, int, str]  # source, dest, tag, bucket


@dataclass(frozen=True)
class Network:
    """The alpha-beta-gamma cost model; negative or non-finite costs raise ConfigurationError.

    In seconds: `alpha` per message, `beta` per byte sent and `gamma` per byte added.

    >>> network = mpiddl.Network(alpha=1e-3, beta=8e-9)  # 1 ms and 1 Gbit/s
    >>> problem = mpiddl.problem("breast_cancer", workers=4)
    >>> job = mpiddl.Run("bsp / allreduce:ring", problem, rounds=10)
    >>> result = mpiddl.simulate(job, network)[0]
    >>> print(f"{result.train_seconds:.3f}")  # a round takes six messages in a row
    0.060
    """

    alpha: float
    beta: float
    gamma: float = 0.0

    def __post_init__(self) -> None:
        if not all(0 <= cost < float("inf") for cost in (self.alpha, self.beta, self.gamma)):
            raise ConfigurationError(f"network costs must be finite and >= 0, got {self}")


# 15 us, 1 GB/s, 9 GB/s: powers of two add exactly
DEFAULT_NETWORK = Network(2.0**-16, 2.0**-30, 2.0**-33)
ZERO_COST_NETWORK = Network(0.0, 0.0)  # for measurements, which bypass the ports


class Span(NamedTuple):
    """One trace entry: a transfer from `rank` to `peer`, or a computation on `rank`.

    `label` gives a transfer's tag and bucket ("lane"); `start` and `end` are in simulated seconds.
    A transfer lasts from its first byte to its last, including any pauses for other transfers.
    """

    kind: str
    rank: int
    peer: int
    bytes: int
    label: str
    start: float
    end: float


class Operation(Request):
    """A send or receive of `buf`, or a computation (no buffer), on one rank."""

    __slots__ = ("buf", "is_send", "order", "rank", "traffic")

    def __init__(
        self, rank: int, label: str, traffic: Traffic, buf: Array = None, is_send: bool = False, /
    ) -> None:
        super().__init__(label)
        self.rank = rank
        self.traffic = traffic
        self.buf = buf
        self.is_send = is_send
        self.order = (0.0, 0)  # for a send: its posting time and its index among simultaneous ones


Order: TypeAlias = tuple[float, int]
Match: TypeAlias = tuple[Order, int, Envelope, Operation, Operation, Network]  # int breaks ties


class Fabric:
    """The pending operations of `size` ranks, and the simulated time `now` in seconds.

    `shuffle` seeds random delays; None disables them. If `trace` is given, a `Span` is appended for
    every transfer and computation.
    """

    def __init__(
        self, size: int, shuffle: int | None = None, trace: list[Span] | None = None
    ) -> None:
        self.now = 0.0
        self.trace = trace
        self._rng = None if shuffle is None else Random(shuffle)
        self._last_arrival: defaultdict[Envelope, float] = defaultdict(float)  # with shuffle
        self._events: list[tuple[float, int, Operation, Operation | None]] = []
        self._sequence = 0
        self._posted: defaultdict[Envelope, deque[Operation]] = defaultdict(deque)
        self._matched: list[Match] = []
        self._last_order = [(0.0, 0)] * size
        self._send_ports: list[Port] = [[] for _ in range(size)]
        self._recv_ports: list[Port] = [[] for _ in range(size)]

    def post(self, envelope: Envelope, /, operation: Operation, network: Network) -> None:
        """Match sends and receives that have the same `envelope`, in FIFO order."""
        if operation.is_send:
            time, count = self._last_order[envelope[0]]
            operation.order = (self.now, count + 1 if time == self.now else 0)
            self._last_order[envelope[0]] = operation.order

        queue = self._posted[envelope]  # holds only sends or only receives
        if not queue or queue[0].is_send is operation.is_send:
            queue.append(operation)
            return

        other = queue.popleft()
        sent, received = (operation, other) if operation.is_send else (other, operation)
        if sent.buf.dtype != received.buf.dtype or sent.buf.size > received.buf.size:
            raise _mismatch(sent, received)

        if network is ZERO_COST_NETWORK:
            self.schedule(self.now, received, sent)
        else:
            entry = (sent.order, len(self._matched), envelope, sent, received, network)
            self._matched.append(entry)

    def _start_transfers(self) -> None:
        """Start the transfers of all pairs that matched at this instant."""
        for _, _, envelope, sent, received, network in sorted(self._matched):
            source, dest, tag, bucket = envelope
            seconds = network.alpha + network.beta * sent.buf.nbytes
            send_port = self._send_ports[source]
            start, until = fill_gaps(send_port, self._recv_ports[dest], self.now, seconds)
            if self._rng is not None:
                until = max(until + 2.0 ** self._rng.uniform(-20, 0), self._last_arrival[envelope])
                self._last_arrival[envelope] = until
            self.schedule(until, received, sent)

            if self.trace is not None:
                label = f"tag {tag}{bucket}"
                row = Span("transfer", source, dest, sent.buf.nbytes, label, start, until)
                self.trace.append(row)

        self._matched.clear()

    def schedule(self, time: float, operation: Operation, sent: Operation | None = None) -> None:
        """Schedule `operation` to complete at `time`: a computation, or the receive of `sent`."""
        self._sequence += 1
        heappush(self._events, (time, self._sequence, operation, sent))

    def compute(self, seconds: float, computation: Operation) -> None:
        """Schedule `computation` to complete after `seconds`."""
        until = self.now + seconds
        self.schedule(until, computation)
        if self.trace is not None:
            rank = computation.rank
            label = computation.label
            self.trace.append(Span("computation", rank, rank, 0, label, self.now, until))

    def process_next(self) -> tuple[int, ...]:
        """Process the next event; return the affected ranks, or () if there are no events."""
        if self._matched and (not self._events or self._events[0][0] > self.now):
            self._start_transfers()
        if not self._events:
            return ()

        self.now, _, operation, sent = heappop(self._events)
        if sent is None:
            operation.finish()
            return (operation.rank,)

        nbytes = sent.buf.nbytes
        operation.buf[: sent.buf.size] = sent.buf
        operation.traffic.count_received(sent.rank, nbytes)
        operation.finish(nbytes)
        sent.finish()
        return (operation.rank, sent.rank)

    def unmatched(self) -> list[Operation]:
        """Return the unmatched sends and receives, sorted by envelope and posting order."""
        return [operation for _, queue in sorted(self._posted.items()) for operation in queue]


def _mismatch(sent: Operation, received: Operation) -> Exception:
    pair = f"rank {sent.rank}, {sent.label}; rank {received.rank}, {received.label}"
    if sent.buf.dtype != received.buf.dtype:
        return ProtocolError(f"{pair}: sent {sent.buf.dtype}, expected {received.buf.dtype}")
    return BufferMismatch(
        f"{pair}: {sent.buf.nbytes} bytes exceed the receive buffer of {received.buf.nbytes}"
    )
