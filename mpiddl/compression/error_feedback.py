"""Error feedback: add the previous compression error to the next update.

Source  Seide et al., "1-bit stochastic gradient descent", Interspeech 2014;  Stich, Cordonnier &
        Jaggi, "Sparsified SGD with memory", NeurIPS 2018, Algorithm 1.  arXiv:1809.07599
Paper   p = v + a e;   send C(p);   e <- p - C(p)
Notation
        v: `v` (b,), a model update that includes the step size
        e: `memory` (b,), the residual
        C(p): `said()`, the last message sent, decompressed
        a: `decay`, 1 in both papers
        omega: the bound on E|C(v) - v|^2 / |v|^2
        `rounds`: a generator that yields each array to all-reduce and is sent its mean over ranks
        `contracts`: whether an unbiased compressor must be scaled to be contractive
Quality for a = 1, the sum of all decoded messages + e = the sum of all v, up to rounding
Differs from the paper: v is the update of one communication round, so the virtual iterate
x_t - mean e_t stays exact when the step size changes. Non-finite vectors bypass the residual
(`direct`). An unbiased C is scaled by 1 / (1 + omega) to make it contractive.
"""

from __future__ import annotations

from collections.abc import Generator
from dataclasses import dataclass
from typing import ClassVar

from mpiddl.arrays import Array, namespace
from mpiddl.compression import ChannelState, Key, Memory, memories
from mpiddl.compression.direct import opened, summed
from mpiddl.errors import ConfigurationError
from mpiddl.registry import is_number

__all__ = ["ErrorFeedback", "GradientErrorFeedback"]


@memories.register("ef")
@dataclass(frozen=True)
class ErrorFeedback(Memory):
    """A channel whose sender keeps the compression error as a residual.

    Parameters
    ----------
    compressor : Compressor
        The compressor that encodes the messages.
    decay : float
        Factor applied to the residual before each message, in (0, 1]; below 1, old errors decay (Wu
        et al., "Error compensated quantized SGD", ICML 2018).

    Raises
    ------
    ConfigurationError
        If `decay` is not in (0, 1].
    """

    decay: float = 1.0
    remembers: ClassVar[bool] = True  # keeps a residual

    def __post_init__(self) -> None:
        if not is_number(self.decay) or not 0 < self.decay <= 1:
            raise ConfigurationError(
                f"{self.name} requires a decay in (0, 1], got {self.decay!r}: use "
                f"{self.name}+{self.compressor} to keep the full residual"
            )

    def open(self, like: Array, key: Key, start: Array | None = None) -> ErrorFeedbackLine:
        """Return the state for vectors like `like` (b,), with a zero residual."""
        # opened: the state of a direct channel
        inner = opened(self.compressor, like, key, contracts=True)
        return ErrorFeedbackLine(inner, like, self.decay)


@memories.register("efg")
@dataclass(frozen=True)
class GradientErrorFeedback(ErrorFeedback):
    """Error feedback on gradients instead of model updates, as in PyTorch's PowerSGD hook.

    The optimizer is the outer one: it receives the mean of the decompressed gradients.
    """

    on_gradients: ClassVar[bool] = True


class ErrorFeedbackLine:
    """Channel state with the residual e (b,), stored in `memory`."""

    def __init__(self, inner: ChannelState, like: Array, decay: float = 1.0) -> None:
        self.direct, self.decay = inner, decay  # direct: the wrapped state, which only compresses
        # at_once: whether C(v) is known before the first collective
        self.capacity, self.at_once = inner.capacity, inner.at_once
        self.memory = namespace(like).zeros_like(like)

    @property
    def linear(self) -> bool:
        """Whether the next message is averaged with `rounds`."""
        return self.direct.linear

    def send(self, v: Array) -> Array:
        """Encode v + e (b,) and update the residual; return the payload, uint8 (used,)."""
        self._add(v)
        payload = self.direct.send(self.memory)
        self._settle()
        return payload

    def said(self) -> Array:
        """Return C(v + e) of the last message, (b,)."""
        return self.direct.said()

    def receive(self, source: int, payload: Array) -> Array:
        """Decode a payload from `source`, (b,); receivers keep no residual."""
        return self.direct.receive(source, payload)

    def rounds(self, v: Array) -> Generator[Array, Array, Array]:
        """Average C(v + e) over the ranks and update the residual."""
        self._add(v)
        # summed: run the collectives, and call back once this rank's C(v) is known
        return (yield from summed(self.direct, self.memory, self._settle))

    def _add(self, v: Array) -> None:
        if self.decay != 1:
            self.memory *= self.decay
        self.memory += v

    def _settle(self) -> None:
        """Subtract what was sent, which leaves the new residual."""
        self.memory -= self.direct.said()
