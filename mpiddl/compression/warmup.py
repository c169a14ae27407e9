"""Compression warm-up: increase the compression in stages.

Source  Lin, Han, Mao, Wang & Dally, "Deep gradient compression: reducing the communication
        bandwidth for distributed training", ICLR 2018, section 3.3.  arXiv:1712.01887
Paper   top-k with the densities 25 %, 6.25 %, 1.5625 %, 0.4 % in the first epochs, then 0.1 %
Notation
        the final compressor: `inner`, as in ``warmup:100*topk:0.001``
        `steps`: the earlier stages, of `messages` messages; each divides the parameter by `by`
Cost    that of the current stage
Quality that of `inner`
Differs from the paper: the densities are 25.6 %, 6.4 %, 1.6 %, 0.4 %, then 0.1 %. Any numeric
parameter can be warmed up, such as the levels of qsgd, or the block size of int8 with by=0.25. A
stage whose parameter would be out of range is uncompressed.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import cached_property
from math import inf

from mpiddl.compression import Compressor, compressors
from mpiddl.compression.base import IF_INNER_KEEPS_ZEROS
from mpiddl.compression.topk import TopK
from mpiddl.compression.wrappers import StagedWrapper, require_number, scale_parameter
from mpiddl.errors import ConfigurationError
from mpiddl.registry import is_number
from mpiddl.system.validation import check_integer


@compressors.register("warmup")
@dataclass(frozen=True)
class Warmup(StagedWrapper):
    """Compress the first messages less than `inner` does; the module describes the options."""

    messages: int = 100
    steps: int = 4
    by: float = 4
    inner: Compressor = field(default=TopK(0.001), kw_only=True)

    keeps_scale = True
    keeps_zeros = IF_INNER_KEEPS_ZEROS
    stalls_under_adam = False

    def __post_init__(self) -> None:
        for name in ("messages", "steps"):
            what = f"warmup requires an integer number of {name}"
            check_integer(getattr(self, name), 1, what, f"warmup:100,steps=4*{self.inner}")
        if not is_number(self.by) or not 0 < self.by < inf:
            raise ConfigurationError(
                f"warmup requires a finite, positive factor, got by={self.by!r}: use by=4"
            )
        require_number(self.inner, "warmup")

    @cached_property
    def delegates(self) -> tuple[Compressor, ...]:
        """The compressor of each stage, ending with `inner`."""
        early = (scale_parameter(self.inner, self.by**step) for step in range(self.steps, 0, -1))
        return *early, self.inner

    @property
    def stage_starts(self) -> Sequence[int]:
        """The index of the first message of each stage."""
        return range(0, (self.steps + 1) * self.messages, self.messages)
