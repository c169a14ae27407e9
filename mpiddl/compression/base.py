"""The compressor base class, message keys, error bounds and collective requests.

A `Key` identifies a message and seeds its random numbers. `Unbiased` and `Contractive` bound the
compression error for every input: C(v) is the vector v after encoding and decoding.

`ChannelState.rounds` can yield a `Broadcast`, `Gather`, `Merge` or `AllToAll` request. All ranks
must make the same request in the same round, each with its own payload, uint8 (used,). The
architecture chooses the collective algorithm. `capacity` is the maximum payload size in bytes.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, ClassVar, NamedTuple, TypeAlias

import numpy as np

from mpiddl.arrays import Array, Purpose, stream
from mpiddl.registry import Described

__all__ = [
    "AllToAll",
    "Asked",
    "BaseCompressor",
    "Broadcast",
    "Contractive",
    "Gather",
    "Key",
    "Merge",
    "Shapes",
    "Unbiased",
    "Word",
]

Shapes: TypeAlias = tuple[tuple[int, ...], ...]
"""Shapes of the layers that a vector is made of, in order."""


class Key(NamedTuple):
    """The identifier of a message. Sender and receivers derive it, so it is never sent.

    `speaker` is the sending rank and `speakers` the number of senders. `bucket` is the index of the
    bucket, `shard` the server shard within it, and `turn` the number of earlier messages on the
    channel. `shapes` are the layer shapes, or () if the vector contains partial layers. `depth` is
    the nesting depth of the compressor that draws random numbers.
    """

    seed: int
    speaker: int
    bucket: int
    turn: int = 0
    shard: int = 0
    speakers: int = 1
    shapes: Shapes = ()
    depth: int = 0

    def at(self, turn: int) -> Key:
        """Return the key of message number `turn`."""
        return self._replace(turn=turn)

    def held(self) -> Key:
        """Return the key for a nested compressor, with independent random streams."""
        return self._replace(depth=self.depth + 1)

    def private(self) -> np.random.Generator:
        """Return the sender's random stream, which receivers can reproduce."""
        return self._stream(self.speaker)

    def shared(self) -> np.random.Generator:
        """Return the stream that is the same on every rank."""
        return self._stream()

    def _stream(self, *sender: int) -> np.random.Generator:
        index = self.bucket, self.shard, self.turn, *sender
        if self.depth:
            return stream(self.seed, Purpose.HELD, self.depth, *index)
        return stream(self.seed, Purpose.COMPRESSION, *index)


class BaseCompressor(Described):
    """Base class for compressors, with defaults for the `Compressor` protocol."""

    linear: ClassVar[bool] = False  # whether messages are averaged with `ChannelState.rounds`
    at_once: ClassVar[bool] = True  # whether averaging takes a single exchange
    sized: ClassVar[bool] = True  # whether the payload size is fixed

    @property
    def alone(self) -> Any:
        """The compressor to use outside a synchronous all-reduce; `self` by default."""
        return self

    def fitted(self, shapes: Shapes) -> Any:
        """Return the compressor specialized to the given layer shapes; `self` by default."""
        return self

    def of_largest(self, b: int, k: int) -> float:
        """Return the delta of top-k followed by this compressor: (k / b) delta(k)."""
        return k / b * float(self.quality(k).delta)

    def quality(self, b: int) -> Any:
        """Return the error bound that holds for every vector of `b` entries."""
        raise NotImplementedError


@dataclass(frozen=True)
class Unbiased:
    """E C(v) = v and E|C(v) - v|^2 <= omega |v|^2.

    `independent` is whether the errors of different senders are independent. If they are not, as
    with a shared mask, averaging does not divide the variance by the number of senders.
    """

    omega: float
    independent: bool = True

    @property
    def factor(self) -> float:
        """The scale factor that makes C contractive."""
        return 1 / (1 + self.omega)

    @property
    def delta(self) -> float:
        """The delta of the scaled compressor."""
        return 1 / (1 + self.omega)


@dataclass(frozen=True)
class Contractive:
    """E|C(v) - v|^2 <= (1 - delta) |v|^2 with 0 < delta <= 1."""

    delta: float
    factor: ClassVar[float] = 1.0  # already contractive


@dataclass(frozen=True)
class Asked:
    """Base class for collective requests."""

    payload: Array

    @property
    def nbytes(self) -> int:
        """Size of this rank's payload in bytes."""
        return int(self.payload.nbytes)


@dataclass(frozen=True)
class Broadcast(Asked):
    """A broadcast from rank `speaker`; the other ranks pass a receive buffer as `payload`."""

    speaker: int


@dataclass(frozen=True)
class Gather(Asked):
    """An all-gather. The result lists the payloads in rank order."""

    capacity: int


@dataclass(frozen=True)
class Merge(Asked):
    """An all-reduce of payloads. `join` merges two payloads and must not retain them."""

    capacity: int
    join: Callable[[Array, Array], Array]


@dataclass(frozen=True)
class AllToAll(Asked):
    """An all-to-all. The result lists the payloads for this rank, in rank order.

    `payload` concatenates the messages for ranks 0, 1, ..; `sizes` are their lengths in bytes.
    """

    capacity: int
    sizes: Sequence[int]


Word = BaseCompressor  # former name
