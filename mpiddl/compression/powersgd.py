"""PowerSGD: a low-rank approximation of the mean by one power iteration per message.

Source  Vogels, Karimireddy & Jaggi, "PowerSGD: practical low-rank gradient compression for
        distributed optimization", NeurIPS 2019.  arXiv:1905.13727
Paper   P <- mean_i M_i Q';   orthonormalize P;   Q <- mean_i P' M_i;   the result is P Q.
        Rank i contributes P P' M_i. The next message is warm-started from this Q
Notation P (m1, r), Q (r, m2): the factors; Q starts random, the same on all ranks
Cost    as factors.py, in two all-reduces: all P with the uncompressed layers, then all Q
Quality with warm=no, and for the first message, the bound of factors.py holds for the mean. A warm
        start has no bound, because the previous Q may be orthogonal to the new input
Differs from the paper: the rows of Q are normalized, and reset to random values if they are zero or
not finite. With parameter servers and gossip there is no all-reduce, so each rank sends its own
factors, which is a different algorithm. To start uncompressed, use ``after:100*powersgd:4``.
"""

from collections.abc import Generator
from dataclasses import dataclass
from typing import ClassVar

from mpiddl.arrays import Array, namespace
from mpiddl.compression import ChannelState, MessageKey, compressors
from mpiddl.compression.direct import CompressorState
from mpiddl.compression.factors import SufficientFactors, shared_normals
from mpiddl.compression.low_rank import LowRankFactors
from mpiddl.errors import ConfigurationError


@compressors.register("powersgd")
@dataclass(frozen=True)
class PowerSGD(SufficientFactors):
    """Send factors of the mean, starting from the previous Q if `warm`, else a random one."""

    warm: bool = True

    allreducible: ClassVar[bool] = True
    single_phase: ClassVar[bool] = False
    keeps_scale = True
    keeps_zeros = False
    stalls_under_adam = False

    def __post_init__(self) -> None:
        super().__post_init__()
        if type(self.warm) is not bool:
            raise ConfigurationError(
                f"powersgd requires warm=yes or warm=no, got {self.warm!r}: use "
                f"powersgd:{self.rank},warm=no"
            )

    def open(self, like: Array, key: MessageKey, contractive: bool) -> ChannelState:
        """Return the channel state for vectors like `like` (b,); no scaling is needed."""
        return _State(self, like, key)


class _State(CompressorState):
    single_phase = False
    bypasses = ("encode", "decode")

    def __init__(self, compressor: PowerSGD, like: Array, key: MessageKey) -> None:
        super().__init__(compressor, like, key)
        self.warm = compressor.warm
        self.used = self.capacity
        self.payload[...] = 0
        self.own_factors = LowRankFactors(compressor, like, self.payload)
        mean_payload = namespace(like).zeros_like(self.payload)
        self.mean_factors = LowRankFactors(compressor, like, mean_payload)
        self.random_q = shared_normals(self.own_factors.all_q, key)

    def encode_message(self, v: Array) -> Array:
        self._compute_p(self.own_factors, v)
        self.own_factors.orthonormalize()
        self.own_factors.compute_q(v)  # Q = P' M
        return self.payload

    def average(self, v: Array) -> Generator[Array, Array, Array]:
        """All-reduce P, then Q."""
        own = self.own_factors
        mean = self.mean_factors
        self._compute_p(mean, v)
        own.plain_and_p[...] = mean.plain_and_p
        mean.plain_and_p[...] = yield mean.plain_and_p  # P = mean_i M_i Q'
        mean.orthonormalize()
        own.all_p[...] = mean.all_p
        own.compute_q(v)
        mean.all_q[...] = own.all_q
        if mean.all_q.size:
            mean.all_q[...] = yield mean.all_q  # Q = mean_i P' M_i
        return mean.expand(self.received_vector)

    def decode_into(self, out: Array) -> None:
        """Make `average` write its result to `out` (b,), which may be its input."""
        self.received_vector = out

    def subtract_from(self, v: Array) -> None:
        """Subtract `decompressed()` from `v` (b,) without storing it."""
        self.own_factors.subtract_from(v)

    def _compute_p(self, factors: LowRankFactors, v: Array) -> None:
        """Compute P = M Q' for `v` (b,), from the previous Q or a random one."""
        key = self._next_key(self.key.sender)
        if not self.warm:
            self.random_q = shared_normals(factors.all_q, key)
            factors.all_q[...] = 0
        factors.normalize_q(self.random_q)  # also replaces zero or non-finite rows
        factors.compute_p(v)
