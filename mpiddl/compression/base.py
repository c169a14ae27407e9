"""The compressor base class, message keys, error bounds and collective requests.

The error bounds hold for every input: C(v) is the vector v after encoding and decoding.

`ChannelState.average` can yield a `CollectiveRequest`. All ranks must make the same request in the
same round, each with its own payload, uint8 (used,). The architecture chooses the collective
algorithm. `capacity` is the maximum payload size in bytes.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, ClassVar, NamedTuple

import numpy as np

from mpiddl.arrays import Array, Purpose, random_stream
from mpiddl.compression.sparse_entries import SparseEntries
from mpiddl.registry import ComponentSpec
from mpiddl.system.traits import CompressorTraits

type Shapes = tuple[tuple[int, ...], ...]
"""Shapes of the layers that a vector is made of, in order."""


class MessageKey(NamedTuple):
    """Identifies a message and seeds its random numbers. Both ends derive it, so it is never sent.

    `sender` is the rank that sends, one of `senders` ranks. `bucket` is the index of the
    bucket, `shard` the server shard within it, and `sequence` the number of earlier messages on the
    channel. `shapes` are the layer shapes, or () if the vector contains partial layers. `depth` is
    the nesting depth of the compressor that draws random numbers.
    """

    seed: int
    sender: int
    bucket: int
    sequence: int = 0
    shard: int = 0
    senders: int = 1
    shapes: Shapes = ()
    depth: int = 0

    def at(self, sequence: int, /) -> MessageKey:
        """Return the key of message number `sequence`."""
        return type(self)._make((*self[:3], sequence, *self[4:]))  # much faster than _replace

    def nested(self) -> MessageKey:
        """Return the key for a nested compressor, with independent random streams."""
        return type(self)._make((*self[:-1], self.depth + 1))

    def sender_rng(self) -> np.random.Generator:
        """Return the sender's random stream, which receivers can reproduce."""
        return self._stream(self.sender)

    def shared_rng(self) -> np.random.Generator:
        """Return the stream that is the same on every rank."""
        return self._stream()

    def _stream(self, *sender: int) -> np.random.Generator:
        index = self.bucket, self.shard, self.sequence, *sender
        if self.depth:
            return random_stream(self.seed, Purpose.NESTED_COMPRESSION, self.depth, *index)
        return random_stream(self.seed, Purpose.COMPRESSION, *index)


class BaseCompressor(ComponentSpec):
    """Base class for compressors, with defaults for the `Compressor` protocol.

    Three class attributes describe a compressor to the training interfaces. A subclass with a name
    of its own is another compressor, so it should set them again. Otherwise only a wrapper keeps
    zeros, if its inner compressor does, and a name with a word such as ``topk`` draws the warning.

    Attributes
    ----------
    keeps_scale : bool or None
        Whether C(a v) = a C(v) for every power of two a, provided that a nested compressor keeps
        scale too. `Trainer` refuses unequal weights unless this is true.
    keeps_zeros : bool or None
        Whether every zero entry is known to be decoded as zero. Otherwise the workers take extra
        steps to keep unused weights unchanged, or warn where they cannot.
    stalls_under_adam : bool or None
        Whether `launch` warns of ``efg+`` with this compressor under Adam, as it does for signs and
        for top-k. It also warns if this is true of a nested compressor.
    """

    allreducible: ClassVar[bool] = False  # if True, `ChannelState.average` replaces the all-gather
    single_phase: ClassVar[bool] = True  # whether averaging takes a single exchange
    fixed_size: ClassVar[bool] = True
    keeps_scale: ClassVar[bool | None] = None
    keeps_zeros: ClassVar[bool | None] = None
    stalls_under_adam: ClassVar[bool | None] = None
    # Shortcuts that replace `decode`. They are asked of the codec, so a user's class has none.
    _decodes_by_index: ClassVar[bool] = False  # `sparse_message`, in sparse.py
    _decodes_by_blocks: ClassVar[bool] = False  # `_block_decoder`, in blocks.py

    @property
    def without_collectives(self) -> Any:
        """The compressor to use outside a synchronous all-reduce; `self` by default."""
        return self

    def for_shapes(self, shapes: Shapes) -> Any:
        """Return the compressor specialized to the given layer shapes; `self` by default."""
        return self

    def delta_after_topk(self, b: int, k: int) -> float:
        """Return the delta of top-k followed by this compressor: (k / b) delta(k)."""
        return k / b * float(self.error_bound(k).delta)

    def error_bound(self, b: int) -> Any:
        """Return the error bound that holds for every vector of `b` entries."""
        raise NotImplementedError


def declares(part: object, attribute: str, default: bool = False) -> bool:
    """Return `attribute`, or `default` if it is unset or inherited from a part of another name."""
    for cls in type(part).__mro__:
        if attribute in vars(cls):
            value = getattr(part, attribute)
            return default if value is None else value is True
        if "name" in vars(cls):
            break
    return default


def keeps_zeros(compressor: object) -> bool:
    """Return whether `compressor` is known to decode every zero as zero."""
    inner = CompressorTraits(compressor).inner
    passes_zeros_on = hasattr(type(compressor), "delegates") and (
        inner is None or keeps_zeros(inner)
    )
    return declares(compressor, "keeps_zeros", default=passes_zeros_on)


IF_INNER_KEEPS_ZEROS: Any = property(lambda self: self.inner is None or keeps_zeros(self.inner))
"""The `keeps_zeros` of a compressor that passes zero entries on to its `inner` one."""


@dataclass(frozen=True)
class Unbiased:
    """E C(v) = v and E|C(v) - v|^2 <= omega |v|^2.

    `independent` is whether the errors of different senders are independent. If they are not, as
    with a shared mask, averaging does not divide the variance by the number of senders.

    >>> random_k = mpiddl.compression.compressors.parse("randk:0.25")
    >>> random_k.error_bound(100)  # omega = b / k - 1
    Unbiased(omega=3.0, independent=True)
    """

    omega: float
    independent: bool = True

    @property
    def contraction_scale(self) -> float:
        """The factor that makes C contractive."""
        return 1 / (1 + self.omega)

    @property
    def delta(self) -> float:
        """The delta of C times `contraction_scale`."""
        return 1 / (1 + self.omega)


@dataclass(frozen=True)
class Contractive:
    """E|C(v) - v|^2 <= (1 - delta) |v|^2 with 0 < delta <= 1.

    >>> top_k = mpiddl.compression.compressors.parse("topk:0.25")
    >>> top_k.error_bound(100)  # delta = k / b
    Contractive(delta=0.25)
    """

    delta: float
    contraction_scale: ClassVar[float] = 1.0  # already contractive


@dataclass(frozen=True)
class CollectiveRequest:
    """Base class for collective requests."""

    payload: Array

    @property
    def nbytes(self) -> int:
        """Size of this rank's payload in bytes."""
        return int(self.payload.nbytes)


@dataclass(frozen=True)
class Broadcast(CollectiveRequest):
    """A broadcast from rank `root`; the other ranks pass a receive buffer as `payload`."""

    root: int


@dataclass(frozen=True)
class AllGather(CollectiveRequest):
    """The result lists the payloads in rank order."""

    capacity: int


@dataclass(frozen=True)
class Merge(CollectiveRequest):
    """An all-reduce of payloads. `join` merges two payloads and must not retain them."""

    capacity: int
    join: Callable[[Array, Array], Array]


@dataclass(frozen=True)
class AllToAll(CollectiveRequest):
    """The result lists the payloads for this rank, in rank order.

    `payload` concatenates the messages for ranks 0, 1, ..; `sizes` are their lengths in bytes.
    """

    capacity: int
    sizes: Sequence[int]


class SparseMessage(NamedTuple):
    """A payload that is decoded on demand: `entries(like)`, for a vector like `like` (b,)."""

    entries: Callable[[Array], SparseEntries]


type BlockDecoder = Callable[[slice, Array], None]
"""`decode(part, out)` writes the entries `part`, which start at a multiple of 8, to `out`."""


class BlockMessage(NamedTuple):
    """A payload that is decoded on demand: `decoder(like)`, for a vector like `like` (b,)."""

    decoder: Callable[[Array], BlockDecoder]


class MayBeSelf:
    """An attribute that can be its own object, without a cycle that would keep buffers alive."""

    def __set_name__(self, owner: type, name: str) -> None:
        self.name = name

    def __set__(self, instance: object, value: object) -> None:
        vars(instance)[self.name] = None if value is instance else value

    def __get__(self, instance: object, owner: type) -> Any:
        if instance is None:
            return self
        value = vars(instance).get(self.name)
        return instance if value is None else value


def is_sparse(state: object) -> bool:
    """Return whether a channel state has a `sparse_message` for every payload."""
    # The type is asked first, since a wrapper may forward attributes and decode in its own way.
    return hasattr(type(state), "decodes_by_index") and getattr(state, "decodes_by_index", False)
