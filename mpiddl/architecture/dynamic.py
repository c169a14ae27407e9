"""Dynamic averaging: synchronize only when the models drift too far from the last average.

Source  Kamp et al., "Communication-efficient distributed online prediction by dynamic model
        synchronization", 2014;  "Efficient decentralized deep learning by dynamic model averaging",
        2018, both ECML PKDD
Paper   if (1/n) sum_j |x_j - r|^2 > Delta:   r, x_1 .. x_n <- (1/n) sum_j x_j
Notation
        x_j: `bucket.x`
        r: `bucket.synced_x`, the last average
        r - x_j: `bucket.delta`, averaged
Cost    one scalar all-reduce per round; one all-reduce or all-gather of updates per synchronization
Quality the variance of the models is at most Delta after every pull; Delta = 0 is local SGD
Differs from the paper: the mean squared distance is all-reduced, so all ranks make the same
decision, per bucket. In the paper, any worker with |x_j - r|^2 > Delta triggers synchronization,
which needs no messages until then but averages more often.
"""

from collections.abc import Generator
from dataclasses import dataclass, field
from typing import ClassVar

import numpy as np

from mpiddl.architecture import ExchangeContext, ServerlessArchitecture, architectures
from mpiddl.architecture.excess import watch_hosts
from mpiddl.architecture.means import Averager
from mpiddl.architecture.scatter import reduce_mode, require_scatter
from mpiddl.arrays import Array, on_host
from mpiddl.comm.collectives import allgathers, parse_allreduce, prepare
from mpiddl.comm.collectives.native import require_tags
from mpiddl.comm.engine import Handle, Task, Wait
from mpiddl.compression import Channel
from mpiddl.errors import ConfigurationError
from mpiddl.optim import Optimizers, apply_optimizer
from mpiddl.registry import is_number
from mpiddl.replica import Exchange
from mpiddl.synchronization import Synchronization

DRIFT_TAG = 1  # tag of the scalar all-reduce; updates use tag 0


@architectures.register("dynamic")
@dataclass(frozen=True)
class Dynamic(ServerlessArchitecture):
    """Average the models when their drift exceeds a threshold.

    `threshold` is Delta, nonnegative: the mean squared distance above which workers synchronize.
    `collective`, `gather` and `reduce` are as in `AllReduce`.
    """

    threshold: float
    collective: str = field(default="halving_doubling", kw_only=True)
    gather: str = field(default="bruck", kw_only=True)
    reduce: str = field(default="", kw_only=True)

    # workers update their own models between synchronizations
    sends_gradients: ClassVar[bool] = False
    global_mean: ClassVar[bool] = True
    supports_in_place: ClassVar[bool] = True

    def __post_init__(self) -> None:
        if not is_number(self.threshold) or not self.threshold >= 0:
            raise ConfigurationError(
                "dynamic averaging requires a threshold (squared distance) of at least 0, got "
                f"{self.threshold!r}: use dynamic:0.1"
            )
        parse_allreduce(str(self.collective))  # raises if unknown
        allgathers[str(self.gather)]
        reduce_mode(self.reduce, self.collective)

    def check(
        self, channel: Channel, optimizers: Optimizers, sync: Synchronization, size: int
    ) -> None:
        """Require a valid group size, zero staleness and an inner optimizer."""
        parse_allreduce(self.collective, size)
        if self.reduce == "scatter":
            require_scatter(channel.compressor)
        if self.reduce == "sum":
            raise ConfigurationError("only allreduce takes reduce=sum: use reduce=auto")

        if sync.staleness:
            raise ConfigurationError(
                f"{self} makes a collective decision in every round, but {sync} allows staleness: "
                "use bsp or local:4"
            )
        if optimizers.inner is None:
            raise ConfigurationError(
                f"{self} requires an inner optimizer: use {optimizers.outer}>sgd:1"
            )
        require_tags(self.collective)

    def open(self, context: ExchangeContext) -> Exchange:
        """Return the exchange of one bucket."""
        prepare(self.collective, context.comm)
        collectives = parse_allreduce(self.collective), allgathers[self.gather]
        mode = reduce_mode(self.reduce, self.collective)
        watch_hosts(context, self.gather, group=1, can_group=False)
        averager = Averager(context, *collectives, reduce=mode, warn=not self.reduce)
        return _Exchange(context, averager, self.threshold)


class _Exchange(Exchange):
    def __init__(self, context: ExchangeContext, averager: Averager, threshold: float) -> None:
        self.bucket = context.bucket
        self.comm = context.comm
        self.engine = context.engine
        self.averager = averager
        self.threshold = threshold
        self.handle: Handle[Array | None]

    def push(self, clock: int, is_finite: bool, /) -> None:
        self.handle = self.engine.start(self._synchronize(is_finite), f"variance of round {clock}")

    def _synchronize(self, finite: bool) -> Task[Array | None]:
        """Return the mean update if the drift exceeds the threshold, else None."""
        delta = self.bucket.delta
        variance = np.array([float(on_host((delta * delta).sum(keepdims=True))[0])])
        yield from self.averager.allreduce(self.comm, variance, DRIFT_TAG)
        if variance[0] / self.comm.size <= self.threshold:  # false for NaN, which must propagate
            return None
        mean = self.averager.encode(delta, finite)
        yield from mean.communicate()
        return (yield from mean.decode())

    def wait_for_push(self) -> Generator[Wait]:
        yield self.handle

    def pull(self, through_round: int, /) -> Generator[Wait]:
        yield self.handle
        if self.handle.value is not None:
            bucket = self.bucket
            apply_optimizer(bucket.outer, bucket.synced_x, self.handle.value, through_round)
            bucket.x[...] = bucket.synced_x
