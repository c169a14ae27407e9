"""Accordion: compress less while the gradient norm changes quickly.

Source  Agarwal, Wang, Lee, Venkataraman & Papailiopoulos, "Adaptive gradient communication via
        critical learning regime identification", MLSys 2021, Algorithm 1.  arXiv:2010.16248
Paper   let N be the input norm over the last T messages and M that over the T before;
        if |M - N| > a M, use low compression for the next T messages, else high compression
Notation
        a: `change`
        T: `messages`
        N: `length`
        M: `before`
        high compression: `inner`, as in ``accordion:0.5*topk:0.01``
        low compression: `inner` with its parameter times `by`
        `DirectLine`: the base channel state, with one rank's buffers and message counters
        `Chooser`: the base class, which encodes each message with one of the compressors `words`
        `contracts`: whether an unbiased compressor must be scaled to be contractive
        `key`: identifies a message and seeds its random numbers
Cost    that of the selected compressor, plus a selector byte; one device read every T messages
Quality that of `inner`
Differs from the paper: each rank and bucket decides independently, so payloads are gathered. The
first 2 T messages use low compression. A step size decay does not trigger low compression, because
compressors do not see the step size. N is a sum of norms, not the norm of a sum. When nested in a
compressor that does not count messages, it always uses low compression.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import cached_property
from math import inf
from typing import Any

from mpiddl.arrays import Array, length, on_host
from mpiddl.compression import ChannelState, Compressor, Key, compressors
from mpiddl.compression.direct import DirectLine
from mpiddl.compression.wrappers import Chooser, finer, require_number
from mpiddl.errors import ConfigurationError
from mpiddl.registry import is_number

__all__ = ["Accordion"]

LITTLE, MUCH = 0, 1  # indices into `words`: send little (high compression), or much


@compressors.register("accordion")
@dataclass(frozen=True)
class Accordion(Chooser):
    """Switch between high and low compression.

    Parameters
    ----------
    change : float
        Relative change a of the norm that marks a critical regime; positive.
    messages : int
        Window length T in messages, at least 1.
    by : float
        Multiplier of the parameter of `inner` for low compression; positive.
    inner : Compressor
        The compressor for high compression. Must have a numeric parameter.

    Raises
    ------
    ConfigurationError
        If an option is invalid.
    """

    change: float = 0.5
    messages: int = 10
    by: float = 10

    def __post_init__(self) -> None:
        if type(self.messages) is not int or self.messages < 1:
            raise ConfigurationError(
                "accordion requires an integer window of at least 1 message, got "
                f"{self.messages!r}: use messages=10"
            )
        for name in ("change", "by"):
            value = getattr(self, name)
            if not is_number(value) or not 0 < value < inf:
                raise ConfigurationError(
                    f"accordion requires a finite {name} > 0, got {value!r}: use "
                    f"accordion:0.5,by=10*{self.inner}"
                )
        require_number(self.inner, "accordion")

    @cached_property
    def words(self) -> tuple[Compressor, ...]:
        """The compressors for high and low compression."""
        # finer: the compressor with its parameter multiplied by this factor
        return self.inner, finer(self.inner, self.by)

    def open(self, like: Array, key: Key, contracts: bool) -> ChannelState:
        """Return the state that tracks the norms of vectors like `like` (b,)."""
        # factor: 1 / (1 + omega), which makes an unbiased compressor contractive; else 1
        return _State(self, like, key, self.quality(like.size).factor if contracts else 1.0)

    def encode(self, v: Array, payload: Array, key: Key) -> int:
        """Encode `v` (b,) with low compression."""
        return self.say(MUCH, v, payload, key)  # say: encode with the compressor at this index


class _State(DirectLine):
    def __init__(self, compressor: Accordion, like: Array, key: Key, factor: float) -> None:
        super().__init__(compressor, like, key, factor)
        self.accordion, self.index, self.count = compressor, MUCH, 0
        self.length: Any = 0.0
        self.before = 0.0

    def send(self, v: Array) -> Array:
        """Encode `v` (b,) with this window's compressor; return the payload, uint8 (used,)."""
        # speaker: the sender's rank
        self.used = self.accordion.say(self.index, v, self.payload, self._next(self.key.speaker))
        self.count += 1
        if v.size:
            self.length = self.length + length(v)  # length: the 2-norm
            if self.count % self.accordion.messages == 0:
                now = float(on_host(self.length.reshape(1))[0])
                changed = abs(self.before - now) > self.accordion.change * self.before
                self.index, self.before, self.length = MUCH if changed else LITTLE, now, 0.0
        return self.payload[: self.used]
