"""ATOMO: unbiased low-rank compression by importance sampling of singular vectors.

Source  Wang, Sievert, Charles, Liu, Wright & Papailiopoulos, "ATOMO: communication-efficient
        learning via atomic sparsification", NeurIPS 2018.  arXiv:1806.04090 (spectral-ATOMO)
Paper   M = sum of s_i u_i v_i';   C(M) = sum of (s_i / p_i) u_i v_i' over those that are drawn;
        p_i = 1 for the a largest, else (r - a) s_i / (sum of the other s): a is least with p_i <= 1
Notation
        s: the singular values, descending
        p: `probability`
        a: `n_certain`
Cost    as factors.py
Quality unbiased, omega = min(m1, m2) / r - 1 of the worst layer, attained by matrices whose
        singular values are equal; errors of different senders are independent
Differs from the paper: systematic sampling with one random number draws exactly r components,
rather than r in expectation. The u_i v_i' are orthogonal, so the variance is the same.
"""

from dataclasses import dataclass

from mpiddl.arrays import Array, namespace
from mpiddl.compression import MessageKey, Unbiased, compressors
from mpiddl.compression.low_rank import LowRankCompressor, LowRankFactors


@compressors.register("atomo")
@dataclass(frozen=True)
class Atomo(LowRankCompressor):
    """Send sampled singular vectors. See `LowRankCompressor` for `rank`."""

    keeps_scale = True
    keeps_zeros = False
    stalls_under_adam = False

    def error_bound(self, b: int) -> Unbiased:
        """Return omega = min(m1, m2) / r - 1 of the worst layer."""
        return Unbiased(max((min_dim / self.rank - 1 for min_dim in self.min_dims(b)), default=0.0))

    def encode(self, v: Array, payload: Array, key: MessageKey) -> int:
        """Encode r weighted pairs of singular vectors for each matrix in `v` (b,)."""
        factors = LowRankFactors(self, v, payload)
        factors.copy(v)  # copy the layers that are not factored
        draws = key.sender_rng().random(len(factors.matrices)).tolist()
        for (layer, p, q), draw in zip(factors.matrices, draws, strict=True):
            p[...], q[...] = self._sample_components(v[layer.span].reshape(layer.rows, -1), draw)
        return self.wire_format(v.size, v.dtype).nbytes

    def _sample_components(self, m: Array, draw: float) -> tuple[Array, Array]:
        """Sample u (m1, r) and weighted v' (r, m2) from `m`, given a uniform `draw` in [0, 1)."""
        xp = namespace(m)
        r = self.rank
        left, s, right, scale = _scaled_svd(m)

        # The largest components are certain. The others share the rest of r in proportion to s.
        order = xp.arange(s.size)
        tail_sums = xp.cumsum(s[::-1])[::-1]
        n_certain = xp.argmax((r - order) * s <= tail_sums)
        tail_sum = tail_sums[n_certain]
        fraction = xp.where(tail_sum > 0, s / xp.where(tail_sum > 0, tail_sum, 1), 1 / s.size)
        probability = xp.where(order < n_certain, 1, (r - n_certain) * fraction)

        # Systematic sampling draws exactly r. The weight s / probability keeps the sum unbiased.
        drawn = xp.searchsorted(xp.cumsum(probability), draw + xp.arange(r), side="right")
        drawn = xp.minimum(drawn, s.size - 1)  # guard against rounding in cumsum
        weight = xp.where(drawn < n_certain, s[drawn], tail_sum / (r - n_certain))
        return left[:, drawn], (weight * scale)[:, None] * right[drawn]


def _scaled_svd(m: Array) -> tuple[Array, Array, Array, Array]:
    """Return u, s and v' of m / max |m|, and that scale, which is NaN unless `m` is finite."""
    xp = namespace(m)
    peak = xp.abs(m).max()
    valid = xp.isfinite(peak) & (peak > 0)
    normalized = xp.where(valid, m / xp.where(valid, peak, 1), 0)  # the SVD fails on NaN
    left, s, right = xp.linalg.svd(normalized, full_matrices=False)
    return left, s, right, xp.where(xp.isfinite(peak), peak, float("nan"))
