"""Bernoulli sparsification: keep each entry with probability p and rescale to stay unbiased.

Source  Wangni, Wang, Liu & Zhang, "Gradient sparsification for communication-efficient distributed
        optimization", NeurIPS 2018.  arXiv:1710.09854 (with equal probabilities)
Paper   C(v)_j = v_j / p with probability p, else 0
Notation p: `ratio`
Cost    w bytes per kept entry, p b entries on average; receivers derive the mask from the key
Quality unbiased, omega = 1 / p' - 1 for every v, p' = p + (1 - p)^b / b. With mask=private each
        sender draws its own mask; with mask=shared all use the same one and payloads can be summed
Differs from the paper: if the mask is empty, one random entry is sent, so the inclusion probability
is p'. A vector with any non-finite entry, selected or not, is sent as NaN.
"""

from dataclasses import dataclass
from typing import Any, ClassVar

import numpy as np

from mpiddl.compression import compressors
from mpiddl.compression.base import IF_INNER_KEEPS_ZEROS
from mpiddl.compression.randk import RandK
from mpiddl.compression.wire import WireFormat
from mpiddl.errors import ConfigurationError


@compressors.register("bernoulli")
@dataclass(frozen=True)
class Bernoulli(RandK):
    """Send each entry independently with probability `ratio`."""

    fixed_size: ClassVar[bool] = False
    keeps_scale = True
    keeps_zeros = IF_INNER_KEEPS_ZEROS
    stalls_under_adam = False

    def __post_init__(self) -> None:
        super().__post_init__()
        if self.inner is not None:
            raise ConfigurationError(
                "bernoulli does not support an inner compressor: use "
                f"randk:{self.ratio}*{self.inner}"
            )

    def wire_format(self, b: int, dtype: Any) -> WireFormat:
        """Return the wire format: up to b values."""
        return WireFormat(values=(dtype, b))

    def inverse_probability(self, b: int) -> float:
        """Return the inverse inclusion probability for a vector of `b` entries."""
        return 1 / (self.ratio + (1 - self.ratio) ** b / b) if b else 1.0

    def draw_count(self, b: int, generator: np.random.Generator) -> int:
        """Draw the binomial number of kept entries; at least 1 if b > 0."""
        return min(b, max(1, generator.binomial(b, self.ratio)))
