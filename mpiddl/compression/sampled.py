"""Approximate top-k with a threshold estimated from a random sample.

Source  Lin, Han, Mao, Wang & Dally, "Deep gradient compression", ICLR 2018.  arXiv:1712.01887
Paper   t = the (ratio m)-th largest |v_j| of m random entries j;   C(v)_j = v_j if |v_j| >= t, else
        0;   if more than k entries pass, keep the k largest
Notation
        m = ceil(sample b)
        t: `threshold`
Cost    a 4-byte count, at most k values (w bytes each, or encoded by `inner`) and their indices
Quality contractive, delta >= 1 / b, times that of one value in `inner`: the sample may hold the
        largest entry, and then no other may reach it
Differs from the paper: at most k entries are sent, and the sample is drawn with replacement.
Momentum correction, clipping and warm-up are separate (momentum_correction.py, warmup.py).
"""

from dataclasses import dataclass, field
from math import ceil

from mpiddl.arrays import Array, namespace
from mpiddl.compression import MessageKey, compressors
from mpiddl.compression.draws import generator_for
from mpiddl.compression.sparse import Sparsifier, VariableSparsifier, indices_above, topk_indices
from mpiddl.system.validation import check_interval


@compressors.register("sampled")
@dataclass(frozen=True)
class SampledTopK(Sparsifier, VariableSparsifier):
    """Send at most `ratio` of the entries, above a threshold estimated from `sample` of them."""

    sample: float = field(default=0.01, kw_only=True)

    keeps_scale = True
    keeps_zeros = True
    stalls_under_adam = True

    def __post_init__(self) -> None:
        super().__post_init__()
        example = f"sampled:{self.ratio},sample=0.01 to sample 1% of the entries"
        check_interval(self.sample, "(0, 1]", "sampled requires a sample fraction", example)

    def select(self, v: Array, key: MessageKey) -> Array:
        """Return the indices of at most k entries of `v` (b,) that reach the threshold."""
        k = self.count(v.size)
        if k == v.size:
            return indices_above(v, 0)
        xp = namespace(v)
        m = ceil(self.sample * v.size)
        drawn = generator_for(xp, key.sender_rng()).integers(0, v.size, m)
        index = m - self.count(m)
        threshold = xp.partition(xp.abs(v[drawn]), index)[index]
        indices = indices_above(v, threshold)
        return indices if indices.size <= k else indices[topk_indices(v[indices], k)]
