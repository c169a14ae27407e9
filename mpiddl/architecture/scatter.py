"""Compressed all-reduce by reduce-scatter and all-gather: bytes per rank do not grow with n.

Source  Tang et al., "DoubleSqueeze: parallel stochastic gradient descent with double-pass
        error-compensated compression", ICML 2019.  arXiv:1905.05957;  Tang et al., "1-bit Adam",
        ICML 2021.  arXiv:2102.02888
Paper   rank i sends C(v_i[S_j]) to the owner of shard S_j;   u_j = (1/n) sum_i C(v_i[S_j]);
        the owners all-gather C(u_j). With error feedback, both compressions have a residual
Notation m(b): bytes of a payload
Cost    about 2 (n-1) m(b/n) bytes per rank; all-gathering whole payloads takes (n-1) m(b)
Quality The mean is compressed twice, and averaging does not reduce the second error. For an
        unbiased C, omega / n becomes (1 + omega)(1 + omega / n) - 1, with the omega of a shard.
        All ranks decode the same payloads, so their results are bitwise identical.
Differs from the papers: any compressor and memory can be used. The owner has the same kind of
memory as the workers, but does not apply momentum a second time. The shards are those of a
co-located parameter server.
"""

from collections.abc import Callable, Iterator
from dataclasses import replace
from itertools import accumulate, pairwise
from math import nan, prod
from typing import Any, ClassVar

from mpiddl.architecture import ExchangeContext
from mpiddl.architecture.messages import (
    MessageAverage,
    received_message,
    sent_message,
    write_message,
)
from mpiddl.architecture.shards import shards
from mpiddl.arrays import Array, all_finite, ceil_div, defensive_copy, namespace
from mpiddl.comm import Communicator
from mpiddl.comm.collectives import Allgather
from mpiddl.comm.engine import Task
from mpiddl.compression import (
    ChannelState,
    Compressor,
    Shapes,
    channel_types,
    decode_into_one_buffer,
    open_state,
)
from mpiddl.errors import ConfigurationError
from mpiddl.system.traits import ChannelTraits, CompressorTraits

REDUCE_MODES = ("gather", "scatter", "auto", "sum")
OWNER_STREAM = 1  # the owners' message stream; messages to owner j use stream 2 j, as with servers
# Under the adaptive outer step. Two long memories in a row delay an update until it overshoots.
MAX_OWNER_DECAY = 0.7


def reduce_mode(reduce: str, collective: str) -> str:
    """Return the one of `REDUCE_MODES` that an architecture's options select."""
    if reduce not in ("", *REDUCE_MODES):
        raise ConfigurationError(
            f"reduce must be gather, scatter, auto or sum, got {reduce!r}: use reduce=auto for "
            "the form that sends fewer bytes"
        )
    return reduce or ("auto" if collective == "auto" else "gather")


def require_scatter(compressor: Compressor) -> None:
    """Raise ConfigurationError if `compressor` is all-gathered and cannot be sharded."""
    if reason := _unsupported_reason(compressor):
        raise ConfigurationError(f"reduce=scatter compresses each shard separately, but {reason}")


def uses_scatter(
    form: str, compressor: Compressor, shapes: Shapes, b: int, dtype: Any, n: int
) -> bool:
    """Return whether `n` ranks average a bucket of `b` entries by shards.

    Summable payloads are always all-reduced. The form ``auto`` compares the payload sizes after any
    warm-up, or their upper bounds if they depend on the data.
    """
    if form in ("gather", "sum") or compressor.allreducible or _unsupported_reason(compressor):
        return False
    if form == "scatter":
        return True
    whole = payload_bytes(compressor, _shard_shapes(compressor, shapes, slice(0, b)), b, dtype)
    return 2 * scattered_bytes(compressor, shapes, b, dtype, n) < n * whole


def payload_bytes(compressor: Any, shapes: Shapes, b: int, dtype: Any) -> int:
    """Return the most bytes of a payload for `b` entries, after any warm-up; `shapes` may be ()."""
    while hasattr(compressor, "stage_starts"):  # a `StagedWrapper`
        compressor = compressor.inner
    specialized = compressor.for_shapes(shapes) if shapes else compressor
    return int(specialized.wire_format(b, dtype).nbytes)


def scattered_bytes(compressor: Compressor, shapes: Shapes, b: int, dtype: Any, n: int) -> int:
    """Return the `payload_bytes` of all `n` shards of a bucket together."""
    total = 0
    for shard in shards(slice(0, b), n, n):
        shard_shapes = _shard_shapes(compressor, shapes, shard.part)
        total += payload_bytes(compressor, shard_shapes, shard.part.stop - shard.part.start, dtype)
    return total


def nested_compressors(compressor: Any) -> Iterator[Any]:
    """Yield `compressor`, and then each one that it wraps."""
    while compressor is not None:
        yield compressor
        compressor = CompressorTraits(compressor).inner


def _unsupported_reason(compressor: Compressor) -> str:
    """Return why `compressor` cannot be sharded, with the remedy; empty if it can or is summed."""
    for nested in nested_compressors(compressor):
        if nested.allreducible and CompressorTraits(nested).name == "terngrad":
            return f"{nested} shares one scale between all ranks: use {nested.without_collectives}"
        if hasattr(nested, "layers") and not compressor.allreducible:  # a low-rank compressor
            return f"{nested} factors whole layers: use ef+powersgd, whose factors are summed"
    return ""


def _shard_shapes(compressor: Compressor, shapes: Shapes, part: slice) -> Shapes:
    """Return the flat shapes of the layers' pieces in `part`; () if `compressor` ignores layers."""
    if not any(hasattr(nested, "shapes") for nested in nested_compressors(compressor)):
        return ()
    layers = pairwise(accumulate(map(prod, shapes), initial=0))
    sizes = (min(stop, part.stop) - max(start, part.start) for start, stop in layers)
    return tuple((size,) for size in sizes if size > 0)


class ShardedChannel:
    """The channel states of one bucket on one rank.

    `bounds` holds the (start, stop) of each owner's shard; if b < n, some ranks own none.
    `up[owner]` encodes the messages to an owner, and `down[down_index[owner]]` those from it.
    Shards of equal shape share one such state and its buffers, since it tells its senders apart.
    """

    transient: ClassVar[tuple[str, ...]] = ("bounds", "down_index")

    def __init__(self, context: ExchangeContext) -> None:
        channel = context.channel
        key = context.key
        n = context.comm.size

        owner_channel: Any = channel
        if ChannelTraits(channel).momentum:
            owner_channel = channel_types["ef"](channel.compressor)
        if context.bucket.optimizers.scales_mean and hasattr(owner_channel, "decay"):
            owner_channel = replace(owner_channel, decay=min(owner_channel.decay, MAX_OWNER_DECAY))

        self.bounds: dict[int, tuple[int, int]] = {}
        self.up: dict[int, ChannelState] = {}
        self.down: list[ChannelState] = []
        self.down_index: dict[int, int] = {}
        self.means_reduced = 0

        indices: dict[tuple[int, Shapes], int] = {}
        for shard in shards(context.bucket.span, n, n):
            owner = shard.rank
            like = context.bucket.x[shard.part]
            shapes = _shard_shapes(channel.compressor, key.shapes, shard.part)
            self.bounds[owner] = shard.part.start, shard.part.stop
            self.up[owner] = open_state(channel, like, key._replace(shard=2 * owner, shapes=shapes))
            self.down_index[owner] = indices.setdefault((like.size, shapes), len(indices))
            if len(indices) > len(self.down):
                owner_key = key._replace(shard=OWNER_STREAM, shapes=shapes)
                self.down.append(open_state(owner_channel, like, owner_key))

        for state in (*self.up.values(), *self.down):
            decode_into_one_buffer(state)


class ScatteredMean:
    """The pending mean number `number` of `v` (b,); see `means.PendingMean`.

    It holds payloads and at most one shard. Owners compress in the order of the means, so the
    result depends neither on message timing nor on when `decode` is called. If `overlaps`, later
    means may start before this one completes. The mean is decoded into `out` (b,), if given.
    `report` is then called with the bytes of all owners' payloads, and of this rank's shards.
    """

    def __init__(
        self,
        channel: ShardedChannel,
        comm: Communicator,
        allgather: Allgather,
        v: Array,
        *,
        is_finite: bool,
        number: int,
        tag: int,
        overlaps: bool,
        out: Array = None,
        average: MessageAverage | None = None,
        report: Callable[[int, int], None] | None = None,
    ) -> None:
        self.report = report
        self.average = average or MessageAverage(comm.size, is_adaptive=False)
        self.channel = channel
        self.comm = comm
        self.allgather = allgather
        self.out = out
        self.like = v
        self.number = number
        self.tag = tag

        self.payloads: dict[int, Array] = {}
        self.nbytes = 0
        for owner, (start, stop) in channel.bounds.items():
            state = channel.up[owner] if is_finite else channel.up[owner].compressor_state
            payload = state.encode_message(defensive_copy(v[start:stop], state))
            self.nbytes += payload.nbytes
            if overlaps:
                payload = payload.copy()
            if owner == comm.rank:
                self.own_shard = sent_message(state, payload)  # later replaced by the shard's mean
            else:
                self.payloads[owner] = payload

    def communicate(self) -> Task[None]:
        """Send the shards to their owners, average this rank's, and all-gather the results."""
        channel = self.channel
        comm = self.comm
        n = self.comm.size
        me = self.comm.rank

        owners = sorted(self.payloads, key=lambda owner: (owner - me) % n)
        sends = [comm.isend(self.payloads[owner], owner, self.tag) for owner in owners]

        capacity = max((state.capacity for state in channel.down), default=0)
        aligned = ceil_div(capacity, 8) * 8  # align rows to 8 bytes
        self.rows = namespace(self.like).empty((n, aligned), "uint8")  # used by both phases
        nbytes = (yield from self._reduce()) if me in channel.bounds else 0
        yield sends
        self.payloads.clear()

        self.sizes = yield from self.allgather(comm, self.rows[me, :nbytes], self.rows, self.tag)

    def _reduce(self) -> Task[int]:
        """Write the compressed mean of this rank's shard to its row; return the bytes used."""
        channel = self.channel
        comm = self.comm
        n = self.comm.size
        me = self.comm.rank
        up = channel.up[me]
        down = channel.down[channel.down_index[me]]
        rows = self.rows

        sources = ((me - step) % n for step in range(1, n))
        receives = {source: comm.irecv(rows[source], source, self.tag) for source in sources}
        yield list(receives.values())
        yield lambda: channel.means_reduced == self.number

        mean = namespace(rows).empty_like(self.like[slice(*channel.bounds[me])])
        messages = (
            self.own_shard
            if source == me
            else received_message(up, source, rows[source, : receives[source].nbytes])
            for source in range(n)
        )
        self.average(messages, mean)
        if not all_finite(mean):
            mean[...] = nan
            down = down.compressor_state

        payload = down.encode_message(defensive_copy(mean, down))
        rows[me, : payload.size] = payload
        self.own_shard = sent_message(down, rows[me, : payload.size], mean)
        channel.means_reduced += 1
        return int(payload.size)

    def decode(self) -> Task[Array]:
        """Decode the owners' payloads into the mean (b,)."""
        yield from ()
        channel = self.channel
        mean = namespace(self.like).empty_like(self.like) if self.out is None else self.out
        for owner, (start, stop) in channel.bounds.items():
            if owner == self.comm.rank:
                write_message(self.own_shard, mean[start:stop])
            else:
                payload = self.rows[owner, : self.sizes[owner]]
                down = channel.down[channel.down_index[owner]]
                write_message(received_message(down, owner, payload), mean[start:stop])

        if self.report:
            self.report(sum(self.sizes), self.nbytes)
        return mean
