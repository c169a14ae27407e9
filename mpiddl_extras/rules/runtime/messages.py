"""What the workers of a rule send for a sum, with the library's compressors and communication.

How a vector travels follows from its entries, however the rule has computed them:

    zero                                  not at all
    a multiple of a result of `compress`  as that payload, the first time that it is sent
    a multiple of signs                   as one bit per entry, or 1.6 bits if some are zero
    mostly zeros                          as its other values and their positions, if that is less
    anything else                         dense

A factor is sent too, unless all senders have the same. A sum of vectors that the rule has not
compressed travels dense wherever that costs less.
"""

from collections.abc import Sequence
from enum import Enum, auto
from functools import lru_cache
from itertools import pairwise
from math import isclose, prod
from typing import NamedTuple

import numpy as np

from mpiddl.architecture.means import CollectiveRunner
from mpiddl.arrays import Array, defensive_copy
from mpiddl.comm import Communicator
from mpiddl.comm.collectives import allgathers, allreduces
from mpiddl.comm.collectives import auto as auto_collective
from mpiddl.comm.collectives.broadcast import broadcast
from mpiddl.comm.engine import Task
from mpiddl.compression import ChannelState, Compressor, MessageKey, Shapes
from mpiddl.compression.channels import parse_channel
from mpiddl.compression.codec import codec_of
from mpiddl.compression.direct import MemorylessChannel
from mpiddl.errors import ConfigurationError
from mpiddl_extras.rules.runtime.unsent import (
    ROUNDING_ERRORS,
    Message,
    UnsentMessages,
    factor_of,
    rules_out_multiple,
    sample_of,
)

FACTOR_TAG = 1
FACTOR_BYTES = 8
SPARSE = "threshold:0"  # the compressor that sends all nonzero entries exactly
MIN_LARGE_BYTES = 1 << 20  # from here on, a sum's time depends on bandwidth and not on messages


class Envelope(NamedTuple):
    """What the receivers must know of a nonzero vector; without a key it is dense."""

    shape: tuple[int, ...]
    dtype: str
    compressor: str = ""
    key: MessageKey | None = None
    nbytes: int = 0  # of the payload
    factor: float = 1.0
    has_mean: bool = False
    is_short_form: bool = False  # whether the payload is no result of `compress`

    @property
    def is_compressed(self) -> bool:
        """Whether the rule has asked for a payload that is more than the plain entries."""
        if not self.compressor or self.is_short_form:
            return False
        return str(compressor_of(self.compressor)) not in ("identity", SPARSE)

    @property
    def dense_bytes(self) -> int:
        """The size of the whole vector."""
        return prod(self.shape) * np.dtype(self.dtype).itemsize

    @property
    def packed_bytes(self) -> int:
        """The size of the payload if there is one, and else that of the whole vector."""
        return self.nbytes if self.key else self.dense_bytes


class Route(Enum):
    """How vectors get into a sum."""

    KNOWN = auto()  # the workers have its mean from compressing together
    REDUCED = auto()  # dense, by an all-reduce or, if only some send, along a chain of those
    DIRECT = auto()  # each goes to every worker that has a weight for it


@lru_cache(maxsize=1024)
def compressor_of(text: str, shapes: Shapes = ()) -> Compressor:
    """Return the library's compressor for a vector that consists of layers of `shapes`."""
    channel = parse_channel(text)
    if not isinstance(channel, MemorylessChannel):
        raise ConfigurationError(
            f"use a compressor without memory, such as {channel.compressor}, and keep the residual "
            "in the state"
        )
    return channel.compressor.for_shapes(shapes) if shapes else channel.compressor


def encode(text: str, v: Array, key: MessageKey) -> Message:
    """Compress v (b,) without any state."""
    compressor = compressor_of(text, key.shapes)
    buffer = np.empty(compressor.wire_format(v.size, v.dtype).nbytes, np.uint8)
    codec = codec_of(compressor)
    payload = buffer[: codec.encode(v, buffer, key)]
    decoded = np.empty_like(v)
    codec.decode(payload, decoded, key)
    return Message(text, key, decoded, payload)


def compress_jointly(channel: ChannelState, v: Array, comm: Communicator) -> Task[Array]:
    """Return the compressed mean of v (b,), by the collectives that the compressor asks for."""
    run_collective = CollectiveRunner(comm, allreduces["ring"], allgathers["ring"])
    steps = channel.average(defensive_copy(v, channel))
    request = next(steps)
    while True:
        answer = yield from run_collective(request, 0)
        try:
            request = steps.send(answer)
        except StopIteration as stop:
            return stop.value.copy()


def _encode_exactly(v: Array, nonzeros: int) -> tuple[float, Message | None]:
    """Return v (b,) as a factor times its shortest message, or no message if it stays dense."""
    key = MessageKey(0, 0, 0)
    forms = []

    sample = sample_of(v)
    is_ruled_out = sample.size < v.size and rules_out_multiple(sample, np.sign(sample))
    if v.size > 1 and not is_ruled_out and (factor := factor_of(v, np.sign(v))):
        compressor = "signs" if nonzeros == v.size else "terngrad"
        forms.append((factor, encode(compressor, np.sign(v), key)))

    if 2 * nonzeros < v.size:
        forms.append((1.0, encode(SPARSE, v, key)))
    shorter = [form for form in forms if form[1].payload.size + FACTOR_BYTES < v.nbytes]
    return min(shorter, key=lambda form: form[1].payload.size, default=(1.0, None))


def pack(value: Array, unsent: UnsentMessages) -> tuple[Envelope | None, Message | None]:
    """Return how `value` travels. Its message, if it has one, is removed from `unsent`."""
    v = value.ravel()
    nonzeros = int(np.count_nonzero(v != 0))  # booleans are counted much faster than floats
    if not nonzeros:
        return None, None

    compressed = unsent.pop_multiple(v)
    factor, message = compressed or _encode_exactly(v, nonzeros)
    if message is None:
        return Envelope(value.shape, value.dtype.str), None

    envelope = Envelope(value.shape, value.dtype.str, message.compressor, factor=factor)
    if message.payload is None:
        return envelope._replace(has_mean=True), message
    size = message.payload.size
    return envelope._replace(key=message.key, nbytes=size, is_short_form=not compressed), message


def has_one_factor(sent: Sequence[Envelope]) -> bool:
    """Return whether all compressed vectors have the same factor, which then is not sent."""
    factors = [envelope.factor for envelope in sent if envelope.compressor]
    rounding = ROUNDING_ERRORS * np.finfo(sent[0].dtype).eps
    return all(isclose(factor, factors[0], rel_tol=rounding) for factor in factors)


def sizes_of(sent: Sequence[Envelope]) -> list[int]:
    """Return the bytes that each vector takes on its way to one receiver, with any factor."""
    factor = 0 if has_one_factor(sent) else FACTOR_BYTES
    return [envelope.packed_bytes + (factor if envelope.key else 0) for envelope in sent]


def route_of(envelopes: Sequence[Envelope | None], weights: Array) -> Route:
    """Return how the vectors of all workers get into a sum, of which at least one is not zero."""
    if weights is not None:
        return Route.DIRECT
    sent = [envelope for envelope in envelopes if envelope]
    if all(envelope and envelope.has_mean for envelope in envelopes) and has_one_factor(sent):
        return Route.KNOWN
    if any(envelope.key and envelope.is_compressed for envelope in sent):
        return Route.DIRECT
    if not any(envelope.key for envelope in sent):
        return Route.REDUCED

    # A vector can have a short form by chance, which must not make the sum more expensive.
    n = len(envelopes)
    direct_bytes = (n - 1) * sum(sizes_of(sent))
    reduced_bytes = (len(sent) + n - 2) * sent[0].dense_bytes
    return Route.DIRECT if direct_bytes < reduced_bytes else Route.REDUCED


def weighted_sum(
    value: Array,
    message: Message | None,
    envelopes: Sequence[Envelope | None],
    weights: Array,
    comm: Communicator,
) -> Task[Array]:
    """Return this rank's sum of all `value`s, with `weights` (n, n) or, if None, with ones."""
    sent = {rank: envelope for rank, envelope in enumerate(envelopes) if envelope}
    first = sent[min(sent)]
    total = np.zeros(prod(first.shape), first.dtype)

    route = route_of(envelopes, weights)
    if route is Route.KNOWN and message:
        total += comm.size * first.factor * message.mean
    elif route is Route.REDUCED and len(sent) == comm.size and total.nbytes >= MIN_LARGE_BYTES:
        yield from auto_collective.allreduce(comm, value.ravel(), out=total)
    elif route is Route.REDUCED:
        if comm.rank in sent:
            total += value.ravel()
        yield from _dense_sum(total, [*sent], comm)
    else:
        if weights is None:
            weights = np.ones((comm.size, comm.size))
        one_factor = has_one_factor([*sent.values()])
        yield from _exchange(value.ravel(), message, sent, weights, one_factor, total, comm)
    return total.reshape(first.shape)


def _dense_sum(total: Array, senders: list[int], comm: Communicator) -> Task[None]:
    if len(senders) == comm.size:
        yield from allreduces["tree"](comm, total)  # the bytes of a ring, in 1 / n of its messages
        return

    # Each sender adds its vector and passes the sum on, so that no rank receives them all.
    for source, dest in pairwise(senders):
        if comm.rank == source:
            yield comm.isend(total, dest)
        elif comm.rank == dest:
            received = np.empty_like(total)
            yield comm.irecv(received, source)
            total += received
    yield from broadcast(comm, total, root=senders[-1])


def _exchange(
    v: Array,
    message: Message | None,
    sent: dict[int, Envelope],
    weights: Array,
    one_factor: bool,
    total: Array,
    comm: Communicator,
) -> Task[None]:
    """Add the neighbours' vectors to `total` in rank order, so equal weights give equal bits."""
    requests = []
    buffers = {}
    factors = {rank: np.array([envelope.factor]) for rank, envelope in sent.items()}
    for source, envelope in sent.items():
        with_factor = envelope.key and not one_factor
        if source == comm.rank:
            buffers[source] = message.payload if message and envelope.key else v
            for dest in set(np.flatnonzero(weights[:, source]).tolist()) - {source}:
                requests.append(comm.isend(buffers[source], dest))
                if with_factor:
                    requests.append(comm.isend(factors[source], dest, FACTOR_TAG))
        elif weights[comm.rank, source]:
            buffers[source] = np.empty(envelope.nbytes, np.uint8) if envelope.key else total.copy()
            requests.append(comm.irecv(buffers[source], source))
            if with_factor:
                requests.append(comm.irecv(factors[source], source, FACTOR_TAG))
    yield requests

    for source, buffer in buffers.items():
        term = buffer
        if key := sent[source].key:
            term = np.empty_like(total)
            codec_of(compressor_of(sent[source].compressor, key.shapes)).decode(buffer, term, key)
            if factors[source] != 1:
                term *= factors[source]
        weight = weights[comm.rank, source]
        total += term if weight == 1 else weight * term
