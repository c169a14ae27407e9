"""ECD-PSGD: neighbours estimate each other's models from compressed extrapolations.

Source  Tang, Gan, Zhang, Zhang & Liu, "Communication compression for decentralized training",
        NeurIPS 2018, Algorithm 2.  arXiv:1803.06443
Paper   X_{t+1} = W H_t - gam G_t;   Z = X_t + (t/2) (X_{t+1} - X_t);   send C(Z)
        H_{t+1} = H_t + (2/t) (C(Z) - H_t);   t = 1, 2, ..;   H_1 = X_1
Notation
        gam G_t: the update `bucket.delta` of round t - 1
        X_{t+1}: `next_model`
        W H_t: `estimate` (b,)
        C(Z): `state.decompressed`
Cost    as gossip, plus three vectors (b,)
Quality if the error of C is uniformly bounded, that of H decays as 1/t. Most compressors have an
        error proportional to Z and need a decaying step size, or the error floor is above DCD's
Differs from the paper: W H_t is stored instead of one estimate per neighbour. Local steps and any
inner optimizer are supported.
"""

from dataclasses import dataclass

from mpiddl.architecture import ExchangeContext, architectures
from mpiddl.architecture.dcd import DCD
from mpiddl.architecture.gossip_exchange import GossipExchange
from mpiddl.arrays import Array, namespace
from mpiddl.comm.once import once_per_simulation
from mpiddl.optim import apply_optimizer
from mpiddl.replica import Exchange


@architectures.register("ecd")
@dataclass(frozen=True)
class ECD(DCD):
    """Send extrapolated models and mix the resulting estimates; same requirements as `DCD`."""

    def open(self, context: ExchangeContext) -> Exchange:
        """Return the exchange of one bucket."""
        w = once_per_simulation(self.matrix, context.comm.size)
        return _Exchange(context, [w], self.gamma, mix_first=False)


class _Exchange(GossipExchange):
    _overwrites_update = False
    estimate: Array | None = None  # None before the first round

    def vector_to_mix(self, finite: bool) -> Array:
        """Return Z (b,), the model extrapolated by t/2 times the current step."""
        bucket = self.bucket
        xp = namespace(self.bucket.x)
        if self.estimate is None:
            self.estimate = bucket.synced_x.copy()
            self.next_model = xp.empty_like(bucket.x)
            self.z = xp.empty_like(bucket.x)
        xp.subtract(self.estimate, bucket.delta, out=self.next_model)
        xp.subtract(self.next_model, bucket.synced_x, out=self.z)
        self.z *= (self.clock + 1) / 2
        self.z += bucket.synced_x
        return self.z

    def apply_mixed(self, mixed: Array) -> None:
        """Move to X_{t+1}; `mixed` (b,) is Z + W C(Z) - C(Z)."""
        bucket = self.bucket
        xp = namespace(self.bucket.x)
        estimate = self.estimate
        assert estimate is not None
        xp.subtract(mixed, self.z, out=self.scratch)
        self.scratch += self.mixer.state.decompressed()
        self.scratch -= estimate
        self.scratch *= 2 / (self.clock + 1)
        estimate += self.scratch
        xp.subtract(bucket.synced_x, self.next_model, out=self.scratch)
        apply_optimizer(bucket.outer, bucket.synced_x, self.scratch, self.clock)
        bucket.x[...] = bucket.synced_x

    def restart(self) -> None:
        """Continue as in the first round."""
        super().restart()
        self.estimate = None
