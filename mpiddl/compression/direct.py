"""A channel without memory: the compression error is discarded.

Paper   send C(v);  the receiver decodes C(v)
Notation
        v: the vector to compress, of b entries
        `rounds`: a generator that yields each array to all-reduce and is sent its mean over ranks
        `key`: identifies a message and seeds its random numbers
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Generator
from dataclasses import dataclass
from typing import ClassVar, cast

from mpiddl.arrays import Array, namespace
from mpiddl.compression import ChannelState, Compressor, Key, Memory, StatefulCompressor
from mpiddl.errors import BufferMismatch

__all__ = ["Direct", "DirectLine", "opened", "summed"]


@dataclass(frozen=True)
class Direct(Memory):
    """Send C(v) without a residual or a reference vector."""

    def open(self, like: Array, key: Key, start: Array | None = None) -> ChannelState:
        """Return the channel state for vectors like `like` (b,)."""
        return opened(self.compressor, like, key)


def opened(compressor: Compressor, like: Array, key: Key, contracts: bool = False) -> ChannelState:
    """Return the state of a direct channel for vectors like `like` (b,).

    With `contracts`, an unbiased C is scaled to C / (1 + omega), as error feedback requires.

    Raises
    ------
    BufferMismatch
        If `like` is not an array of float32 or float64.
    """
    if (dtype := str(getattr(like, "dtype", type(like).__name__))) not in ("float32", "float64"):
        raise BufferMismatch(f"compressors require float32 or float64 arrays, got {dtype}")
    fitted = compressor.fitted(key.shapes) if key.shapes else compressor
    if hasattr(fitted, "open"):  # much faster than isinstance on a protocol
        return cast(StatefulCompressor, fitted).open(like, key, contracts)
    # factor: 1 / (1 + omega), which makes an unbiased compressor contractive; else 1
    return DirectLine(fitted, like, key, fitted.quality(like.size).factor if contracts else 1.0)


def summed(
    line: ChannelState, v: Array, settle: Callable[[], None]
) -> Generator[Array, Array, Array]:
    """Run `line.rounds` on `v` (b,), and call `settle` as soon as this rank's C(v) is known."""
    rounds = line.rounds(v)
    part = next(rounds)
    if line.at_once:  # at_once: whether C(v) is known before the first collective
        settle()  # before the next message is encoded: several reductions may be in flight
    while True:
        try:
            part = rounds.send((yield part))
        except StopIteration as stop:
            if not line.at_once:
                settle()
            return stop.value


class DirectLine:
    """Channel state with buffers and per-sender message counters; decodes to `factor` C(v).

    The counters start at `key.turn`.
    """

    at_once = True
    transient: ClassVar[tuple[str, ...]] = ("payload", "meant", "heard")  # not in checkpoints

    def __init__(self, compressor: Compressor, like: Array, key: Key, factor: float = 1.0) -> None:
        xp = namespace(like)
        self.compressor, self.key, self.factor = compressor, key, factor
        self.linear = compressor.linear  # whether messages are averaged with `rounds`
        self.direct: ChannelState = self
        self.capacity = compressor.wire(like.size, like.dtype).nbytes
        self.payload = xp.empty(self.capacity, xp.uint8)
        self.used = 0
        # messages so far, by sender
        self.turns: defaultdict[int, int] = defaultdict(lambda: key.turn)
        self.meant = xp.empty_like(like)  # last message sent, decoded
        self.heard = xp.empty_like(like)  # last message received, decoded

    def send(self, v: Array) -> Array:
        """Encode `v` (b,); return the payload, uint8 (used,)."""
        # speaker: the sender's rank
        self.used = self.compressor.encode(v, self.payload, self._next(self.key.speaker))
        return self.payload[: self.used]

    def said(self) -> Array:
        """Return the last payload sent, decoded as on the receivers, (b,)."""
        last = self.turns[self.key.speaker] - 1
        return self._decode(self.payload[: self.used], self.meant, self.key.at(last))

    def receive(self, source: int, payload: Array) -> Array:
        """Decode the next payload from `source`; this rank's own was counted by `send`."""
        key = self.key.at(self.turns[source] - 1) if source == self.key.speaker else None
        return self._decode(payload, self.heard, key or self._next(source))

    def rounds(self, v: Array) -> Generator[Array, Array, Array]:
        """Average the payload values in one all-reduce, then decode."""
        self.send(v)
        key = self.key.at(self.turns[self.key.speaker] - 1)  # the counter may advance meanwhile
        values = self.payload[: self.used].view(self.meant.dtype)
        mean = yield values
        values[...] = mean
        return self._decode(self.payload[: self.used], self.meant, key)

    def _decode(self, payload: Array, out: Array, key: Key) -> Array:
        self.compressor.decode(payload, out, key)
        if self.factor != 1:
            out *= self.factor
        return out

    def _next(self, sender: int) -> Key:
        """Return the key of the next message of `sender`, and count that message."""
        turn = self.turns[sender]
        self.turns[sender] += 1
        return Key(self.key.seed, sender, self.key.bucket, turn, *self.key[4:])  # _replace is slow
