"""Momentum correction: accumulate momentum on each worker before sparsification.

Source  Lin, Han, Mao, Wang & Dally, "Deep gradient compression: reducing the communication
        bandwidth for distributed training", ICLR 2018.  arXiv:1712.01887
Paper   u <- m u + g;   v <- v + u;   send C(v);   at the indices sent: u <- 0, v <- 0
Notation
        g: `v` (b,), an update
        m: `beta`
        u: `velocity` (b,), the momentum
        v: `residual` (b,)
        C(v): `decompressed()`
Quality without masking and clipping, the sum of all decoded messages + v equals the sum of the
        momentum SGD updates, up to rounding. The method is then ef+C with the inner optimizer
        momentum:RATE, which the theorem `composition-G` covers
Differs from the paper: g is the update of one communication round and includes the step size, so
`clip` bounds the update norm, per bucket; use the optimizer `clipped` to clip whole gradients.
Momentum factor masking (u <- 0) is optional, because a dense compressor would clear all momentum.
C(v) is subtracted from v, so v also keeps the quantization error. Weight decay is part of the
gradient, and therefore of u. Non-finite vectors bypass u and v (`compressor_state`).
"""

from dataclasses import dataclass
from math import inf, sqrt
from typing import ClassVar

from mpiddl.arrays import Array, l2_norm, namespace
from mpiddl.compression import BaseChannel, ChannelState, MessageKey, channel_types
from mpiddl.compression.direct import open_compressor
from mpiddl.compression.error_feedback import ErrorFeedbackState
from mpiddl.errors import ConfigurationError
from mpiddl.registry import is_number
from mpiddl.system.validation import check_interval


@channel_types.register("mc")
@dataclass(frozen=True)
class MomentumCorrection(BaseChannel):
    """A channel whose sender keeps a momentum buffer and a residual.

    `beta` is the momentum factor m, in [0, 1). `mask` sets whether to reset the momentum of the
    entries sent ("momentum factor masking"). With `clip`, each of the n senders clips its input to
    the norm clip / sqrt(n), so that the sum of n independent inputs has a norm of at most about
    `clip`.
    """

    beta: float = 0.9
    mask: bool = False
    clip: float = inf

    has_residual: ClassVar[bool] = True
    momentum: ClassVar[bool] = True

    def __post_init__(self) -> None:
        example = f"mc:0.9+{self.compressor}"
        check_interval(self.beta, "[0, 1)", "mc requires a momentum factor", example)
        if not isinstance(self.mask, bool):
            raise ConfigurationError(f"mc requires mask=yes or mask=no, got {self.mask!r}")
        if not is_number(self.clip) or not self.clip > 0:
            raise ConfigurationError(
                f"mc requires a positive clipping norm, got clip={self.clip!r}: use clip=1"
            )

    @property
    def keeps_scale(self) -> bool:  # type: ignore[override]
        """Whether no update is clipped to a fixed norm."""
        return self.clip == inf

    def open(
        self, like: Array, key: MessageKey, start: Array | None = None
    ) -> MomentumCorrectionState:
        """Return the state for vectors like `like` (b,), with zero momentum and residual."""
        inner = open_compressor(self.compressor, like, key, contractive=True)
        return MomentumCorrectionState(inner, like, self, self.clip / sqrt(key.senders))


class MomentumCorrectionState(ErrorFeedbackState):
    """Channel state that applies error feedback to the momentum u (b,), stored in `velocity`."""

    stateless_decoding = True  # see `decodes_without_state`

    def __init__(
        self, inner: ChannelState, like: Array, config: MomentumCorrection, clip_norm: float
    ) -> None:
        super().__init__(inner, like)
        self.config = config
        self.clip_norm = clip_norm
        self.velocity = namespace(like).zeros_like(like)

    def _add(self, v: Array) -> None:
        self.velocity *= self.config.beta
        self.velocity += self._clipped(v) if self.clip_norm < inf and v.size else v
        super()._add(self.velocity)

    def _update_residual(self) -> None:
        decoded = self.compressor_state.decompressed()
        self.residual -= decoded
        if self.config.mask:
            self.velocity *= decoded == 0

    def _clipped(self, v: Array) -> Array:
        factor = self.clip_norm / namespace(v).maximum(l2_norm(v), self.clip_norm)
        return v * factor.astype(v.dtype)
