"""Error feedback with a low-pass filter that damps the noise in the residual.

Source  Chen et al., "ScaleCom: scalable sparsified gradient compression for communication-efficient
        distributed training", NeurIPS 2020, Algorithm 1.  arXiv:2104.11125
Paper   p = e + v;   send C(p);   e <- (1 - beta) e + beta (p - C(p))
Notation
        v: the vector to compress, of b entries
        e: `memory` (b,), the residual, with its previous value in `last`
        C(p): `said()`, the last message sent, decompressed
        `contracts`: whether an unbiased compressor must be scaled to be contractive
Quality beta = 1 is plain error feedback. A smaller beta makes the residuals of the ranks more
        similar, which helps global sparsifiers, but discards the fraction 1 - beta of v - C(p)
Differs from the paper: v is the update of one communication round, as in error_feedback.py.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from mpiddl.arrays import Array
from mpiddl.compression import ChannelState, Key, Memory, memories
from mpiddl.compression.direct import opened
from mpiddl.compression.error_feedback import ErrorFeedbackLine
from mpiddl.errors import ConfigurationError
from mpiddl.registry import is_number

__all__ = ["LowPass"]


@memories.register("lp")
@dataclass(frozen=True)
class LowPass(Memory):
    """A channel whose sender keeps a moving average of the compression error.

    Parameters
    ----------
    compressor : Compressor
        The compressor that encodes the messages.
    beta : float
        Weight of the new error in the moving average, in (0, 1].

    Raises
    ------
    ConfigurationError
        If `beta` is not in (0, 1].
    """

    beta: float = 0.1
    remembers: ClassVar[bool] = True  # keeps a residual

    def __post_init__(self) -> None:
        if not is_number(self.beta) or not 0 < self.beta <= 1:
            raise ConfigurationError(
                f"lp requires beta in (0, 1], got {self.beta!r}: use lp:0.1+{self.compressor}"
            )

    def open(self, like: Array, key: Key, start: Array | None = None) -> LowPassLine:
        """Return the state for vectors like `like` (b,), with a zero residual."""
        # opened: the state of a direct channel
        return LowPassLine(opened(self.compressor, like, key, contracts=True), like, self.beta)


class LowPassLine(ErrorFeedbackLine):
    """Error-feedback state that also stores the previous residual."""

    def __init__(self, inner: ChannelState, like: Array, beta: float) -> None:
        super().__init__(inner, like)
        self.beta, self.last = beta, self.memory.copy()

    def _add(self, v: Array) -> None:
        self.last[...] = self.memory
        super()._add(v)

    def _settle(self) -> None:
        """After a send, blend the new compression error with the previous residual."""
        super()._settle()
        self.memory -= self.last
        self.memory *= self.beta
        self.memory += self.last
