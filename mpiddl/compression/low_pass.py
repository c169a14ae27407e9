"""Error feedback with a low-pass filter that damps the noise in the residual.

Source  Chen et al., "ScaleCom: scalable sparsified gradient compression for communication-efficient
        distributed training", NeurIPS 2020, Algorithm 1.  arXiv:2104.11125
Paper   p = e + v;   send C(p);   e <- (1 - beta) e + beta (p - C(p))
Notation
        e: `residual` (b,)
        C(p): `decompressed()`
Quality beta = 1 is plain error feedback. A smaller beta makes the residuals of the ranks more
        similar, which helps global sparsifiers, but discards the fraction 1 - beta of v - C(p)
Differs from the paper: v is the update of one communication round, as in error_feedback.py.
"""

from dataclasses import dataclass
from typing import ClassVar

from mpiddl.arrays import Array
from mpiddl.compression import BaseChannel, ChannelState, MessageKey, channel_types
from mpiddl.compression.direct import open_compressor
from mpiddl.compression.error_feedback import ErrorFeedbackState
from mpiddl.system.validation import check_interval


@channel_types.register("lp")
@dataclass(frozen=True)
class LowPass(BaseChannel):
    """A channel whose sender keeps a moving average of the error; new errors weigh `beta`."""

    beta: float = 0.1
    has_residual: ClassVar[bool] = True
    keeps_scale = True

    def __post_init__(self) -> None:
        check_interval(self.beta, "(0, 1]", "lp requires beta", f"lp:0.1+{self.compressor}")

    def open(self, like: Array, key: MessageKey, start: Array | None = None) -> LowPassState:
        """Return the state for vectors like `like` (b,), with a zero residual."""
        inner = open_compressor(self.compressor, like, key, contractive=True)
        return LowPassState(inner, like, self.beta)


class LowPassState(ErrorFeedbackState):
    """Error-feedback state that also stores the previous residual."""

    stateless_decoding = True  # see `decodes_without_state`

    def __init__(self, inner: ChannelState, like: Array, beta: float) -> None:
        super().__init__(inner, like)
        self.beta = beta
        self.previous_residual = self.residual.copy()

    def _add(self, v: Array) -> None:
        self.previous_residual[...] = self.residual
        super()._add(v)

    def _update_residual(self) -> None:
        super()._update_residual()  # p - C(p), towards which e moves by the fraction beta
        self.residual -= self.previous_residual
        self.residual *= self.beta
        self.residual += self.previous_residual
