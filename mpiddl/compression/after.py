"""Delayed compression: send the first messages uncompressed.

Source  Tang et al., "1-bit Adam: communication efficient large-scale training with Adam's
        convergence speed", ICML 2021 (its warm-up).  arXiv:2102.02888;  Vogels, Karimireddy &
        Jaggi, "PowerSGD", NeurIPS 2019.  arXiv:1905.13727 (as trained in practice)
Paper   C(v) = v in the first t messages, D(v) after them
Notation
        t: `messages`
        D: `inner`, as in ``after:100*sign``
Cost    b w bytes, then the cost of D; the first messages can be summed even if those of D cannot
Quality that of D
"""

from collections.abc import Sequence
from dataclasses import dataclass

from mpiddl.compression import Compressor, compressors
from mpiddl.compression.base import IF_INNER_KEEPS_ZEROS
from mpiddl.compression.identity import Identity
from mpiddl.compression.wrappers import StagedWrapper
from mpiddl.errors import ConfigurationError


@compressors.register("after")
@dataclass(frozen=True)
class DelayedCompression(StagedWrapper):
    """Send the first `messages` messages uncompressed, and the later ones with `inner`."""

    messages: int = 100

    keeps_scale = True
    keeps_zeros = IF_INNER_KEEPS_ZEROS
    stalls_under_adam = False

    def __post_init__(self) -> None:
        if type(self.messages) is not int or self.messages < 0:
            raise ConfigurationError(
                "after requires a non-negative integer number of uncompressed messages, got "
                f"{self.messages!r}: use after:100*{self.inner}"
            )

    @property
    def delegates(self) -> tuple[Compressor, ...]:
        """The compressor of each stage: identity, then `inner`."""
        return Identity(), self.inner

    @property
    def stage_starts(self) -> Sequence[int]:
        """The index of the first message of each stage."""
        return 0, self.messages


def without_delay(compressor: Compressor) -> Compressor:
    """Return the compressor that `compressor` uses once its uncompressed messages are over."""
    return compressor.inner if isinstance(compressor, DelayedCompression) else compressor
