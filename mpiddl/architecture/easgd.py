"""EASGD: each worker keeps its own model, elastically coupled to a centre variable.

Source  Zhang, Choromanska & LeCun, "Deep learning with elastic averaging SGD", NeurIPS 2015,
        equations 2 and 3 (synchronous), Algorithm 1 (asynchronous).  arXiv:1412.6651
Paper   e_i = alpha (x_i - c);   x_i <- x_i - gam g_i - e_i;   c <- c + e_i, with bsp for all i
        at once:  c <- (1 - beta) c + beta mean_i x_i
Notation
        x_i: `lane.x`
        c: `Server.x`, on a worker `lane.anchor`
        alpha = beta / n
        gam: step size
        `station`: the exchange's context
        `lane`: the bucket's state
        `line`: channel state
        `seats`: the inner and outer optimizers
        `clock`: round index
        `Served`: the base class of parameter servers; `down` compresses their replies
        `near`: the server, if on the worker's own rank
        `spring`: computes e_i
        `row`, `missing`: a push's row in the event log, and the staleness of its reply
        `clocks`: the number of rounds of each worker
        `outer`: the optimizer that applies a round's aggregated update
Cost    as ps
Differs from the paper: the elastic term is applied after the steps of a round, not with the first,
and any optimizer may provide g_i. Worker and server both compute e_i from the decompressed x_i and
c, so c changes by the sum of the e_i under any compression. The server passes -e_i to its outer
optimizer. Under ssp:s, a push is applied when the server replies. Curves evaluate c, which lags
behind the workers, so even one worker differs from serial SGD.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from mpiddl.architecture import ExchangeContext, architectures
from mpiddl.architecture.checks import require_models
from mpiddl.architecture.parameter_server import Served
from mpiddl.architecture.server import AsyncServer, Server, Shard, SyncServer
from mpiddl.architecture.worker import ShardClient
from mpiddl.arrays import Array, namespace
from mpiddl.compression import Channel, ChannelState
from mpiddl.errors import ConfigurationError
from mpiddl.optim import Optimizers
from mpiddl.optim.weight_decay import apply_fraction
from mpiddl.registry import is_number
from mpiddl.synchronization import Synchronization

__all__ = ["ElasticArrivals", "ElasticAveraging", "ElasticEnd", "ElasticRounds"]


class _ElasticTerm:
    """Computes the elastic term with coefficient `alpha` for vectors like `like`."""

    def __init__(self, like: Array, alpha: float) -> None:
        xp = namespace(like)
        self.alpha, self.subtract, self.e = alpha, xp.subtract, xp.empty_like(like)

    def between(self, x: Array, c: Array) -> Array:
        """Return alpha (x - c), shape (b,); valid until the next call."""
        self.subtract(x, c, out=self.e)
        self.e *= self.alpha
        return self.e


class ElasticRounds(SyncServer):
    """Synchronous EASGD server."""

    models: ClassVar[bool] = True  # workers send models, not updates

    def __init__(self, station: ExchangeContext, shard: Shard, down: Channel, alpha: float) -> None:
        super().__init__(station, shard, down)
        self.spring = _ElasticTerm(self.x, alpha)

    def agree(
        self, sizes: dict[int, int], clock: int, line: ChannelState
    ) -> tuple[ChannelState, Array]:
        """Encode the current centre, then add the elastic terms, summed in rank order."""
        encoded = self.say(line)  # say: encode the server's x
        c = encoded[0].said()  # said(): the last message sent, decompressed
        self.mean[...] = 0
        for worker, nbytes in sizes.items():
            # heard: decode the worker's last push
            self.mean -= self.spring.between(self.heard(worker, nbytes), c)
        self.outer.apply(self.x, self.mean, clock)
        return encoded


class ElasticArrivals(AsyncServer):
    """Asynchronous EASGD server, which updates the centre with each reply."""

    models: ClassVar[bool] = True

    def __init__(self, station: ExchangeContext, shard: Shard, down: Channel, alpha: float) -> None:
        super().__init__(station, shard, down)
        self.spring = _ElasticTerm(self.x, alpha)
        self.told_by = [self.x.copy() for _ in self.clocks]  # models of workers awaiting a reply

    def move(self, worker: int, delay: int, nbytes: int) -> None:
        """Store the model of `worker` until the reply."""
        self.told_by[worker][...] = self.heard(worker, nbytes)

    def reply(self, worker: int, row: list[int], missing: int) -> None:
        """Send the current centre to `worker`, then add its elastic term."""
        line, payload = self.say(self.lines[worker])
        self.mean[...] = 0
        self.mean -= self.spring.between(self.told_by[worker], line.said())
        # apply_fraction: an optimizer step; the last argument scales its L2 penalty
        apply_fraction(
            self.outer,
            self.x,
            self.mean,
            (self.taken - 1) // len(self.clocks),  # taken: pushes processed so far
            1 / len(self.clocks),
        )
        self.answer(worker, row, missing, line, payload)  # answer: send the reply


class ElasticEnd(ShardClient):
    """EASGD client, which sends its model and moves it toward the centre."""

    models: ClassVar[bool] = True

    def __init__(
        self,
        station: ExchangeContext,
        shard: Shard,
        down: Channel,
        near: Server | None,
        alpha: float,
    ) -> None:
        super().__init__(station, shard, down, near)
        self.spring = _ElasticTerm(self.x, alpha)

    def push(self, clock: int, finite: bool) -> None:
        """Send the model, or the NaN update after divergence."""
        self.say(self.x if finite else self.delta, finite)  # say: encode and send

    def pull(self) -> None:
        """Move x toward the centre received from the server."""
        self.hear()  # decode the centre into `anchor`
        # spoken: the channel state of the last push
        self.x -= self.spring.between(self.spoken.said(), self.anchor)


@architectures.register("easgd")
@dataclass(frozen=True)
class ElasticAveraging(Served):
    """Parameter server that holds the centre variable of EASGD.

    Parameters
    ----------
    beta : float
        Moving rate of the centre toward the mean model per round, in (0, 1]. Workers move toward
        the centre at rate beta/n.
    servers, down
        As in `Served`.

    Raises
    ------
    ConfigurationError
        As in `Served`, or if `beta` is outside (0, 1].
    """

    beta: float = 0.9

    gradients: ClassVar[bool] = False  # models are exchanged

    def __post_init__(self) -> None:
        super().__post_init__()
        if not is_number(self.beta) or not 0 < self.beta <= 1:
            raise ConfigurationError(
                f"easgd requires beta in (0, 1], got {self.beta!r}: use easgd:0.9"
            )

    def check(self, channel: Channel, seats: Optimizers, sync: Synchronization, size: int) -> None:
        """Run the checks of `Served`, and require support for exchanging models."""
        super().check(channel, seats, sync, size)
        require_models(self, channel, seats)

    def serve(self, station: ExchangeContext, shard: Shard, down: Channel) -> Server:
        """Return the server of a shard."""
        kind = ElasticArrivals if station.sync.staleness else ElasticRounds
        return kind(station, shard, down, self.alpha(station))

    def work(
        self, station: ExchangeContext, shard: Shard, down: Channel, near: Server | None
    ) -> ShardClient:
        """Return the worker's client for a shard."""
        return ElasticEnd(station, shard, down, near, self.alpha(station))

    def alpha(self, station: ExchangeContext) -> float:
        """Return the workers' moving rate, beta / n."""
        return self.beta / len(station.recorder.clocks)
