"""Threshold sparsification: send the entries whose magnitude reaches a fixed threshold.

Source  Strom, "Scalable distributed DNN training using commodity GPU cloud computing", Interspeech
        2015;  Dryden, Moon, Jacobs & Van Essen, "Communication quantization for data-parallel
        training of deep neural networks", MLHPC 2016 (threshold:t*onebit: two means for all)
Paper   C(v)_j = v_j if |v_j| >= t, else 0
Notation t: `least`; the default, 0, sends all nonzero entries
Cost    a 4-byte count, the values (w bytes each, or encoded by `inner`) and their indices
Quality contractive, delta >= 1 / b, times that of one value in `inner`: attained by equal
        magnitudes below t
Differs from the paper: values are sent exactly, whereas Strom sends +t or -t and keeps the
remainder. If no entry reaches t, the largest one is sent, so only a zero vector gives an empty
message.
"""

from dataclasses import dataclass
from math import isfinite

import numpy as np

from mpiddl.arrays import Array
from mpiddl.compression import MessageKey, compressors
from mpiddl.compression.sparse import VariableSparsifier, indices_above
from mpiddl.errors import ConfigurationError
from mpiddl.registry import is_number


@compressors.register("threshold")
@dataclass(frozen=True)
class Threshold(VariableSparsifier):
    """Send the entries of magnitude at least `least`."""

    least: float = 0.0

    keeps_zeros = True
    stalls_under_adam = True

    def __post_init__(self) -> None:
        if not is_number(self.least) or not (isfinite(self.least) and self.least >= 0):
            raise ConfigurationError(
                f"threshold requires a finite magnitude of at least 0, got {self.least!r}: use "
                "threshold:0.001"
            )

    @property
    def keeps_scale(self) -> bool:  # type: ignore[override]
        """Whether the same entries pass at every scale."""
        return not self.least

    def select(self, v: Array, key: MessageKey) -> Array:
        """Return the indices where `v` (b,) reaches the threshold, or that of its largest entry."""
        return indices_above(v, min(self.least, float(np.finfo(v.dtype).max)))
