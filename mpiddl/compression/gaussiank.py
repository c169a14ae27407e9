"""Gaussian-k: approximate top-k with a threshold from a fitted normal distribution.

Source  Shi, Chu, Cheung & See, "Understanding top-k sparsification in distributed deep learning",
        2019.  arXiv:1911.08772, Algorithm 1
Paper   t = the 1 - k / b quantile of a normal distribution with the mean and variance of v;
        C(v)_j = v_j if |v_j| >= t, else 0;   up to three times: t <- t / 2 if fewer than 2 k / 3
        entries are selected, t <- 3 t / 2 if more than 4 k / 3
Notation t: `threshold`
Cost    a 4-byte count, the values (w bytes each, or encoded by `inner`) and their indices; 2 k / 3
        to 4 k / 3 entries, unless fewer are nonzero
Quality contractive, delta >= 1 / b, times that of one value in `inner`
Differs from the paper: the threshold is two-sided, so P(|v_j| > t) = k / b for zero mean. If the
last t misses too, the exact top k are sent. Under error feedback that is common, because a residual
lacks the tails of a normal distribution.
"""

from dataclasses import dataclass
from statistics import NormalDist

import numpy as np

from mpiddl.arrays import Array, max_abs, namespace
from mpiddl.compression import MessageKey, compressors
from mpiddl.compression.sparse import Sparsifier, VariableSparsifier, indices_above, topk_indices

MAX_ADJUSTMENTS = 3


@compressors.register("gaussiank")
@dataclass(frozen=True)
class GaussianK(Sparsifier, VariableSparsifier):
    """Send about `ratio` of the entries, above a Gaussian estimate of the top-k threshold."""

    keeps_scale = True
    keeps_zeros = True
    stalls_under_adam = True

    def select(self, v: Array, key: MessageKey) -> Array:
        """Return the indices of the entries of `v` (b,) that reach the threshold."""
        xp = namespace(v)
        k = self.count(v.size)
        if k == v.size:
            return indices_above(v, 0)

        peak = max_abs(v)
        quantile = NormalDist().inv_cdf(1 - self.ratio / 2)
        with np.errstate(invalid="ignore"):  # v may contain infinities
            scaled = v / xp.where(peak > 0, peak, 1).astype(v.dtype)  # keeps the squares finite
            threshold = peak * (abs(xp.mean(scaled)) + quantile * xp.std(scaled))

        for _ in range(1 + MAX_ADJUSTMENTS):
            indices = indices_above(v, threshold)
            if 2 * k <= 3 * indices.size <= 4 * k:  # within a third of k
                return indices
            threshold = threshold * (0.5 if indices.size < k else 1.5)

        largest = topk_indices(v, k)
        return largest[v[largest] != 0]
