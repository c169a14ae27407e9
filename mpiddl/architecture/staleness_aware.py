"""Staleness-aware asynchronous SGD: the step size is divided by the gradient's delay.

Source  Zhang, Gupta, Lian & Liu, "Staleness-aware async-SGD for distributed deep learning", IJCAI
        2016.  arXiv:1511.05950
Paper   x_{t+1} = x_t - (gam / tau) g(x_{t - tau}),   gam if tau = 0
Notation
        t: `pushes`, the number of pushes processed
        tau: `delay`, updates between read and write
Cost    as ps
Differs from the paper: every push is an update (n-softsync), so tau counts pushes. The weight
1 / max(1, tau) replaces the 1/n of server_update.py; for equally fast workers tau = n - 1.
Updates of several local steps are weighted the same way.
"""

from dataclasses import dataclass
from typing import ClassVar

from mpiddl.architecture import ExchangeContext, architectures
from mpiddl.architecture.checks import require_staleness
from mpiddl.architecture.parameter_server import ServerArchitecture
from mpiddl.architecture.server_messages import Server
from mpiddl.architecture.server_update import AsyncServer
from mpiddl.architecture.shards import Shard
from mpiddl.compression import Channel
from mpiddl.optim import Optimizers
from mpiddl.optim.weight_decay import apply_fraction
from mpiddl.synchronization import Synchronization


@architectures.register("staleness_aware")
@dataclass(frozen=True, kw_only=True)
class StalenessAware(ServerArchitecture):
    """Parameter server that weights each push by the inverse of its delay."""

    supports_in_place: ClassVar[bool] = True

    def check(
        self, channel: Channel, optimizers: Optimizers, sync: Synchronization, size: int
    ) -> None:
        """Run the checks of `ServerArchitecture`, and require nonzero staleness."""
        super().check(channel, optimizers, sync, size)
        require_staleness(self, sync)

    def make_server(self, context: ExchangeContext, shard: Shard, down: Channel) -> Server:
        """Return the server of a shard."""
        return _Server(context, shard, down)


class _Server(AsyncServer):
    def apply_push(self, worker: int, delay: int, nbytes: int) -> None:
        self.divide(self.decode_push(worker, nbytes), max(1, delay), out=self.mean)
        clock = self.pushes // len(self.clocks)
        apply_fraction(self.outer, self.x, self.mean, clock, 1 / max(1, delay))
