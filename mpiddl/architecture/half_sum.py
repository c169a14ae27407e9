"""`reduce=sum`: an all-reduce that adds in 16 bits, so its bytes per rank do not grow with n.

Idea    The ranks first agree on the exponent of their largest entry. That gives a common scale s,
        a power of two under which no sum of n entries overflows. Then
            mean = (half(s v_1) + .. + half(s v_n)) / (s n),
        added along a binary tree, with each partial sum rounded to 16 bits.
Cost    two all-reduces, of 2 and of 2 b bytes: 2 (n-1)(2 b + 2) bytes in total.
        The 16-bit numbers take the memory of the update, or of a copy if that is still needed.
Quality An entry is rounded about 1 + log2 n times; a ring would round it n times. The mean of
        finite updates is finite, and bitwise identical on all ranks. float16 has fewer digits for
        entries below about n 2^-28 of the bucket's largest, and none below n 2^-40. No theorem
        covers the rounding of partial sums.

Update  mpiddl/architecture/allreduce.py::AllReduceExchange.pull applies the mean
"""

from collections.abc import Sequence
from math import frexp, isfinite

import numpy as np

from mpiddl.architecture import ExchangeContext
from mpiddl.architecture.half_formats import BFLOAT16, FLOAT16
from mpiddl.architecture.means import Averager, PendingMean
from mpiddl.arrays import Array, blocks_with_scratch, max_abs, namespace, on_host
from mpiddl.comm.collectives import allgathers, by_host, parse_allreduce
from mpiddl.comm.engine import Task
from mpiddl.compression import Channel
from mpiddl.compression.channels import parse_channel
from mpiddl.errors import ConfigurationError
from mpiddl.optim import Optimizers

FORMATS = {"fp16": FLOAT16, "bf16": BFLOAT16}
COLLECTIVES = ("halving_doubling", "auto")


def require_sum(channel: Channel, optimizers: Optimizers, collective: str) -> None:
    """Raise ConfigurationError unless `collective` can sum the messages of `channel` in 16 bits."""
    if all(channel != parse_channel(name) for name in FORMATS):
        raise ConfigurationError(
            f"reduce=sum adds plain fp16 or bf16 numbers, without a memory or a wrapper, got "
            f"{channel}: use one of those two, or reduce=auto"
        )
    if optimizers.scales_mean:
        raise ConfigurationError(
            f"{optimizers.outer} needs each worker's message, but reduce=sum delivers only their "
            "sum: use reduce=auto"
        )
    if collective not in COLLECTIVES:
        raise ConfigurationError(
            f"reduce=sum adds along a tree of its own, and cannot run {collective}: use "
            "allreduce:auto,reduce=sum"
        )


class HalfSumAverager(Averager):
    """Averages one bucket in 16 bits; within each host first, if given the ranks' `hosts`."""

    transient = (*Averager.transient, "format", "hosts")

    def __init__(self, context: ExchangeContext, hosts: Sequence[int], max_in_flight: int) -> None:
        super().__init__(
            context,
            allreduce=parse_allreduce("halving_doubling"),
            allgather=allgathers["bruck"],
            max_in_flight=max_in_flight,
            warn=False,
            # With staleness, the next step overwrites the update.
            in_place=context.bucket.owns_update and not context.sync.staleness,
        )
        self.format = FORMATS[str(context.channel)]
        self.hosts = hosts

    def encode(self, v: Array, finite: bool) -> PendingMean:
        """Return the pending mean of `v` (b,), which is rounded once the scale is known."""
        tag = self.means_started % self.max_in_flight
        self.means_started += 1
        return _SummedMean(self, v if self.in_place else v.copy(), tag)


class _SummedMean(PendingMean):
    """A pending mean that replaces `v` (b,). Meanwhile, `halves` takes the first bytes of `v`."""

    def __init__(self, averager: HalfSumAverager, v: Array, tag: int) -> None:
        self.comm = averager.comm
        self.hosts = averager.hosts
        self.format = averager.format
        self.v = v
        self.tag = tag
        self.halves = v.view("float16")[: v.size]
        # Later the largest of all ranks. float16 holds every exponent of float64 exactly.
        self.exponent = np.array([_exponent(v)], np.float16)
        self.nbytes = self.halves.nbytes + self.exponent.nbytes

    def communicate(self) -> Task[None]:
        yield from by_host.allreduce(self.comm, self.exponent, self.tag, _keep_larger, self.hosts)

        xp = namespace(self.v)
        scale = self._scale()
        for part, block, scaled in _blocks(self.v):
            xp.multiply(block, scale, out=scaled)
            self.format.narrow(scaled, self.halves[part])

        yield from by_host.allreduce(self.comm, self.halves, self.tag, self.format.add, self.hosts)

    def decode(self) -> Task[Array]:
        yield from ()  # nothing to wait for
        v = self.v
        xp = namespace(v)
        factor = 1 / (self._scale() * self.comm.size)

        # From the end, so that a block only overwrites sums that have been read.
        with np.errstate(over="ignore"):
            for part, block, sums in reversed(_blocks(v)):
                self.format.widen(self.halves[part], sums)
                xp.multiply(sums, factor, out=block, dtype=v.dtype)

        limits = np.finfo(v.dtype)
        if self.exponent[0] == limits.maxexp:  # a finite mean may have been rounded up to infinity
            xp.clip(v, limits.min, limits.max, out=v)
        return v

    def _scale(self) -> float:
        """Return the common scale s, limited so that 1 / (s n) is a normal number."""
        headroom = (self.comm.size - 1).bit_length()  # the bits by which a sum can grow
        power = self.format.max_exponent - int(self.exponent[0])
        max_power = -int(np.finfo(self.v.dtype).minexp)
        return 2.0 ** (min(power, max_power) - headroom)


def _blocks(v: Array) -> list[tuple[slice, Array, Array]]:
    """Return the slice, the view and a float32 buffer for each block of `v` (b,).

    Only the first block overlaps its 16-bit numbers. Later ones can be their own buffer, which
    leaves more of the cache.
    """
    return [
        (part, block, block if part.start and v.dtype == scratch.dtype else scratch)
        for part, block, scratch in blocks_with_scratch(v, "float32")
    ]


def _exponent(v: Array) -> int:
    """Return e such that all |v_j| < 2^e; if one is not finite, more than any finite `v` gives."""
    limits = np.finfo(v.dtype)
    largest = float(on_host(max_abs(v).reshape(1))[0]) if v.size else 0.0
    if not isfinite(largest):
        return int(limits.maxexp) + 1
    # frexp gives 0 for zero, which would outweigh the small updates of other ranks.
    return frexp(largest)[1] if largest else int(limits.minexp)


def _keep_larger(target: Array, other: Array) -> None:
    np.maximum(target, other, out=target)
