"""DC-ASGD: asynchronous SGD with first-order compensation of gradient delay.

Source  Zheng et al., "Asynchronous stochastic gradient descent with delay compensation", ICML
        2017, Algorithm 2 and section 5.  arXiv:1609.08326
Paper   x_{t+1} = x_t - gam (g_i + lam_t g_i * g_i * (x_t - b_i));   b_i <- x_{t+1}, sent to i
        DC-ASGD-c: lam_t = lam;   DC-ASGD-a: lam_t = lam / sqrt(m_t + 1e-7) elementwise,
        m_t = decay m_{t-1} + (1 - decay) g_i * g_i
Notation
        g_i: gradient received from worker i
        b_i: `sent_models[i]`
        m_t: `mean_square`
        *: the elementwise product
Cost    as ps; a server stores one copy of its shard per worker
Differs from the paper: gradients are weighted by 1/n, as in server_update.py. b_i is the model as
worker i decodes it, after any compression.
"""

from dataclasses import dataclass, field
from math import isfinite
from typing import ClassVar

from mpiddl.architecture import ExchangeContext, architectures
from mpiddl.architecture.checks import require_gradients, require_staleness
from mpiddl.architecture.parameter_server import ServerArchitecture
from mpiddl.architecture.server_messages import Server
from mpiddl.architecture.server_update import AsyncServer
from mpiddl.architecture.shards import Shard
from mpiddl.arrays import Array, namespace
from mpiddl.comm import Request
from mpiddl.compression import Channel, ChannelState
from mpiddl.errors import ConfigurationError
from mpiddl.optim import Optimizers
from mpiddl.optim.weight_decay import apply_fraction
from mpiddl.registry import is_number
from mpiddl.synchronization import Synchronization
from mpiddl.system.validation import check_interval


@architectures.register("dc_asgd")
@dataclass(frozen=True)
class DelayCompensated(ServerArchitecture):
    """Parameter server that compensates for gradient delay.

    `lam` is the strength of the correction, nonnegative; 0 is equivalent to ps. `decay` is the
    decay of the moving average of squared gradients, in [0, 1); 0 keeps lam constant.
    """

    lam: float = 0.04
    decay: float = field(default=0.0, kw_only=True)

    supports_in_place: ClassVar[bool] = True

    def __post_init__(self) -> None:
        super().__post_init__()
        if not is_number(self.lam) or not (isfinite(self.lam) and self.lam >= 0):
            raise ConfigurationError(
                f"dc_asgd requires a finite lam of at least 0, got {self.lam!r}: use dc_asgd:0.04"
            )
        example = f"dc_asgd:{self.lam},decay=0.95"
        check_interval(self.decay, "[0, 1)", "dc_asgd requires a decay", example)

    def check(
        self, channel: Channel, optimizers: Optimizers, sync: Synchronization, size: int
    ) -> None:
        """Run the checks of `ServerArchitecture`, and require stale gradients."""
        super().check(channel, optimizers, sync, size)
        require_staleness(self, sync)
        require_gradients(self, channel, optimizers)

    def make_server(self, context: ExchangeContext, shard: Shard, down: Channel) -> Server:
        """Return the server of a shard."""
        return _Server(context, shard, down, self)


class _Server(AsyncServer):
    def __init__(
        self, context: ExchangeContext, shard: Shard, down: Channel, config: DelayCompensated
    ) -> None:
        super().__init__(context, shard, down)
        xp = namespace(self.x)
        self.config = config
        self.sent_models = [self.x.copy() for _ in self.clocks]
        self.mean_square = xp.zeros_like(self.x)
        self.scratch = xp.empty_like(self.x)

    def restart(self) -> None:
        """Count the new model as the one that every worker was sent last."""
        super().restart()
        for model in self.sent_models:
            model[...] = self.x

    def apply_push(self, worker: int, delay: int, nbytes: int) -> None:
        """Apply the delay-compensated gradient of `worker`, which is built in `mean`."""
        xp = namespace(self.x)
        n = len(self.clocks)
        g = self.decode_push(worker, nbytes)
        xp.subtract(self.x, self.sent_models[worker], out=self.mean)
        xp.multiply(g, g, out=self.scratch)
        self.mean *= self.scratch
        self.mean *= self.config.lam
        if self.config.decay:
            self._divide_by_rms()
        self.mean += g
        self.mean /= n
        apply_fraction(self.outer, self.x, self.mean, self.pushes // n, 1 / n)

    def _divide_by_rms(self) -> None:
        """Divide the correction by the running RMS; `scratch` holds the new squared gradient."""
        self.mean_square *= self.config.decay
        self.scratch *= 1 - self.config.decay
        self.mean_square += self.scratch
        self.scratch[...] = self.mean_square
        self.scratch += 1e-7
        namespace(self.x).sqrt(self.scratch, out=self.scratch)
        self.mean /= self.scratch

    def send_reply(
        self, worker: int, row: list[int], staleness: int, state: ChannelState, payload: Array
    ) -> Request:
        """Send the reply, and keep the model that `worker` will decode from it."""
        self.sent_models[worker][...] = state.decompressed()
        return super().send_reply(worker, row, staleness, state, payload)
