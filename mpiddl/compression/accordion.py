"""Accordion: compress less while the gradient norm changes quickly.

Source  Agarwal, Wang, Lee, Venkataraman & Papailiopoulos, "Adaptive gradient communication via
        critical learning regime identification", MLSys 2021, Algorithm 1.  arXiv:2010.16248
Paper   let N be the gradient norm over the last T messages and M that over the T before;
        if |M - N| > a M, use low compression for the next T messages, else high compression
Notation
        a: `change`
        T: `messages`
        N: `norm_sum`; under error feedback, of the updates without the residual
        M: `last_norm_sum`
        high compression: `inner`, as in ``accordion:0.5*topk:0.01``
        low compression: `inner` with its parameter times `by`
Cost    that of the selected compressor, plus a selector byte; one device read every T messages
Quality that of `inner`
Differs from the paper: each rank and bucket decides independently, so payloads are gathered. The
first 2 T messages use low compression. A decay of the step size counts only as far as it changes
the updates. N is a sum of norms, not the norm of a sum. When nested in a compressor that does not
count messages, it always uses low compression.
"""

from dataclasses import dataclass, field
from functools import cached_property
from math import inf
from typing import Any

from mpiddl.arrays import Array, l2_norm, on_host
from mpiddl.compression import ChannelState, Compressor, MessageKey, compressors
from mpiddl.compression.base import IF_INNER_KEEPS_ZEROS
from mpiddl.compression.direct import UpdateAwareState
from mpiddl.compression.wrappers import AdaptiveWrapper, require_number, scale_parameter
from mpiddl.errors import ConfigurationError
from mpiddl.registry import is_number
from mpiddl.system.validation import check_flag

# indices into `delegates`
HIGH_COMPRESSION = 0
LOW_COMPRESSION = 1


@compressors.register("accordion")
@dataclass(frozen=True)
class Accordion(AdaptiveWrapper):
    """Switch between high compression, `inner`, and low; the module describes the options."""

    change: float = 0.5
    messages: int = 10
    by: float = 10
    feedback: bool = field(default=False, kw_only=True)  # see `UpdateAwareState`

    keeps_scale = True
    keeps_zeros = IF_INNER_KEEPS_ZEROS
    stalls_under_adam = False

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
        check_flag(self.feedback, "accordion", "feedback")
        require_number(self.inner, "accordion")

    @cached_property
    def delegates(self) -> tuple[Compressor, ...]:
        """The compressors for high and low compression."""
        return self.inner, scale_parameter(self.inner, self.by)

    def open(self, like: Array, key: MessageKey, contractive: bool) -> ChannelState:
        """Return the state that tracks the norms of vectors like `like` (b,)."""
        scale = self.error_bound(like.size).contraction_scale if contractive else 1.0
        return _State(self, like, key, scale)

    def encode(self, v: Array, payload: Array, key: MessageKey) -> int:
        """Encode `v` (b,) with low compression."""
        return self.encode_with(LOW_COMPRESSION, v, payload, key)


class _State(UpdateAwareState):
    bypasses = ("encode",)

    def __init__(self, compressor: Accordion, like: Array, key: MessageKey, scale: float) -> None:
        super().__init__(compressor, like, key, scale)
        self.accordion = compressor
        self.index = LOW_COMPRESSION
        self.count = 0
        self.norm_sum: Any = 0.0
        self.last_norm_sum = 0.0

    def encode_with_update(self, v: Array, update: Array, key: MessageKey) -> int:
        used = self.accordion.encode_with(self.index, v, self.payload, key)
        self.count += 1
        if v.size:
            self.norm_sum = self.norm_sum + l2_norm(update)
            if self.count % self.accordion.messages == 0:
                before = self.last_norm_sum
                now = float(on_host(self.norm_sum.reshape(1))[0])
                changed = abs(before - now) > self.accordion.change * before
                self.index = LOW_COMPRESSION if changed else HIGH_COMPRESSION
                self.last_norm_sum = now
                self.norm_sum = 0.0
        return used
