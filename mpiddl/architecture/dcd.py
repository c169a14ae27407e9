"""DCD-PSGD: models change only by compressed differences, so neighbours track them exactly.

Source  Tang, Gan, Zhang, Zhang & Liu, "Communication compression for decentralized training",
        NeurIPS 2018, Algorithm 1.  arXiv:1803.06443
Paper   Z_t = W X_t - gam G_t - X_t;   send C(Z_t);   X_{t+1} = X_t + C(Z_t)
Notation
        C(Z_t): `state.decompressed`
        W X_t - X_t: `difference` (b,), initially 0
Cost    as gossip, plus one vector (b,)
Quality C must be unbiased with variance omega |Z|^2. The consensus error is bounded if
        lambda^2 + omega |I - W|^2 < 1, lambda = |W - J|. Otherwise models may diverge, whereas
        CHOCO-SGD (gossip with diff+C) only needs a smaller gamma
Differs from the paper: W X_t - X_t is stored instead of the neighbours' models, and is updated by W
C(Z_t) - C(Z_t). Local steps and any inner optimizer are supported.
"""

from dataclasses import dataclass
from typing import ClassVar

from mpiddl.architecture import ExchangeContext, architectures
from mpiddl.architecture.checks import require_identity_outer, require_model_exchange
from mpiddl.architecture.gossip_exchange import GossipExchange
from mpiddl.architecture.neighbours import GraphArchitecture
from mpiddl.architecture.weights import check_mixing
from mpiddl.arrays import Array, namespace
from mpiddl.comm.once import once_per_simulation
from mpiddl.compression import Channel
from mpiddl.errors import ConfigurationError
from mpiddl.optim import Optimizers, apply_optimizer
from mpiddl.replica import Exchange
from mpiddl.synchronization import Synchronization


@architectures.register("dcd")
@dataclass(frozen=True)
class DCD(GraphArchitecture):
    """Compress the change due to mixing and the local step, then send and apply it."""

    supports_in_place: ClassVar[bool] = True

    def check(
        self, channel: Channel, optimizers: Optimizers, sync: Synchronization, size: int
    ) -> None:
        """Require synchronous rounds, plain model averaging, a static graph and no memory."""
        self.require_synchronous(sync)
        require_model_exchange(self, channel, optimizers)
        require_identity_outer(self, optimizers)
        check_mixing([self.matrix(size)], self.graph)
        if channel.has_reference:
            raise ConfigurationError(
                f"{self} already tracks the neighbours' models, and {channel} would do so again: "
                f"use {channel.compressor}, or gossip:{self.graph} with {channel}"
            )

    def open(self, context: ExchangeContext) -> Exchange:
        """Return the exchange of one bucket."""
        w = once_per_simulation(self.matrix, context.comm.size)
        return _Exchange(context, [w], self.gamma, mix_first=False)


class _Exchange(GossipExchange):
    _overwrites_update = False
    difference: Array | None = None  # None before the first round

    def vector_to_mix(self, finite: bool) -> Array:
        """Return Z (b,), the model difference to compress and send."""
        if self.difference is None:
            self.difference = namespace(self.bucket.x).zeros_like(self.bucket.x)
        self.difference -= self.bucket.delta
        return self.difference

    def apply_mixed(self, mixed: Array) -> None:
        """Add C(Z) to the model; `mixed` (b,) is Z + W C(Z) - C(Z)."""
        bucket = self.bucket
        xp = namespace(self.bucket.x)
        xp.add(mixed, bucket.delta, out=self.difference)
        xp.multiply(self.mixer.state.decompressed(), -1, out=self.scratch)
        apply_optimizer(bucket.outer, bucket.synced_x, self.scratch, self.clock)
        bucket.x[...] = bucket.synced_x

    def restart(self) -> None:
        """Continue as in the first round."""
        super().restart()
        self.difference = None
