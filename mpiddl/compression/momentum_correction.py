"""Momentum correction: accumulate momentum on each worker before sparsification.

Source  Lin, Han, Mao, Wang & Dally, "Deep gradient compression: reducing the communication
        bandwidth for distributed training", ICLR 2018.  arXiv:1712.01887
Paper   u <- m u + g;   v <- v + u;   send C(v);   at the indices sent: u <- 0, v <- 0
Notation
        g: `v` (b,), an update
        m: `beta`
        u: `pull` (b,), the momentum
        v: `memory` (b,), the residual
        C(v): `said()`, the last message sent, decompressed
        `contracts`: whether an unbiased compressor must be scaled to be contractive
        `key`: identifies a message and seeds its random numbers
Quality without masking and clipping, the sum of all decoded messages + v equals the sum of the
        momentum SGD updates, up to rounding. The method is then ef+C with the inner optimizer
        momentum:RATE, which the theorem `composition-G` covers
Differs from the paper: g is the update of one communication round and includes the step size, so
`clip` bounds the update norm, per bucket; use the optimizer `clipped` to clip whole gradients.
Momentum factor masking (u <- 0) is optional, because a dense compressor would clear all momentum.
C(v) is subtracted from v, so v also keeps the quantization error. Weight decay is part of the
gradient, and therefore of u. Non-finite vectors bypass u and v (`direct`).
"""

from __future__ import annotations

from dataclasses import dataclass
from math import inf, sqrt
from typing import ClassVar

from mpiddl.arrays import Array, length, namespace
from mpiddl.compression import ChannelState, Key, Memory, memories
from mpiddl.compression.direct import opened
from mpiddl.compression.error_feedback import ErrorFeedbackLine
from mpiddl.errors import ConfigurationError
from mpiddl.registry import is_number

__all__ = ["MomentumCorrection"]


@memories.register("mc")
@dataclass(frozen=True)
class MomentumCorrection(Memory):
    """A channel whose sender keeps a momentum buffer and a residual.

    Parameters
    ----------
    compressor : Compressor
        The compressor that encodes the messages.
    beta : float
        Momentum factor m, in [0, 1).
    mask : bool
        Whether to reset the momentum of the entries sent ("momentum factor masking").
    clip : float
        Each of the n senders clips its input to the norm clip / sqrt(n), so that the sum of n
        independent inputs has a norm of at most about `clip`.

    Raises
    ------
    ConfigurationError
        If an option is out of range.
    """

    beta: float = 0.9
    mask: bool = False
    clip: float = inf

    remembers: ClassVar[bool] = True  # keeps a residual
    momentum: ClassVar[bool] = True

    def __post_init__(self) -> None:
        if not is_number(self.beta) or not 0 <= self.beta < 1:
            raise ConfigurationError(
                f"mc requires a momentum factor in [0, 1), got {self.beta!r}: use "
                f"mc:0.9+{self.compressor}"
            )
        if not isinstance(self.mask, bool):
            raise ConfigurationError(f"mc requires mask=yes or mask=no, got {self.mask!r}")
        if not is_number(self.clip) or not self.clip > 0:
            raise ConfigurationError(
                f"mc requires a positive clipping norm, got clip={self.clip!r}: use clip=1"
            )

    def open(self, like: Array, key: Key, start: Array | None = None) -> MomentumLine:
        """Return the state for vectors like `like` (b,), with zero momentum and residual."""
        # opened: the state of a direct channel
        inner = opened(self.compressor, like, key, contracts=True)
        # speakers: the number of senders
        return MomentumLine(inner, like, self, self.clip / sqrt(key.speakers))


class MomentumLine(ErrorFeedbackLine):
    """Channel state that applies error feedback to the momentum u (b,), stored in `pull`."""

    def __init__(
        self, inner: ChannelState, like: Array, rule: MomentumCorrection, most: float
    ) -> None:
        super().__init__(inner, like)
        # rule: the configuration; most: this sender's clipping norm
        self.rule, self.most, self.pull = rule, most, namespace(like).zeros_like(like)

    def _add(self, v: Array) -> None:
        xp = namespace(v)
        self.pull *= self.rule.beta
        if self.most < inf and v.size:
            # length: the 2-norm
            v = v * (self.most / xp.maximum(length(v), self.most)).astype(v.dtype)
        self.pull += v
        super()._add(self.pull)

    def _settle(self) -> None:
        """Subtract what was sent from the residual, and mask the momentum if configured."""
        decoded = self.direct.said()
        self.memory -= decoded
        if self.rule.mask:
            self.pull *= decoded == 0
