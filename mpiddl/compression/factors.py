"""Sufficient factors: each rank sends a low-rank factorization of every matrix.

Source  Xie, Kim, Zhou, Ho, Kumar, Yu & Xing, "Lighter-communication distributed machine learning
        via sufficient factor broadcasting", UAI 2016.  arXiv:1511.08486;  Halko, Martinsson &
        Tropp, "Finding structure with randomness", SIAM Review 2011.  arXiv:0909.4061
Paper   the gradient of a dense layer is A' E, with one row of A and E per sample:
        P = orthonormal basis of M Q0, Q0 random;   Q = P' M;   C(M) = P Q
Notation P (m1, r), Q (r, m2): the factors; ' is the transpose
Cost    min(r (m1 + m2), m1 m2) w bytes per matrix; biases are uncompressed
Quality a matrix of rank r or less is sent exactly; contractive, delta = r / min(m1, m2) of the
        worst layer, on average over Q0, attained by matrices whose singular values are equal
Differs from the paper: the factors are computed from the gradient rather than taken from the layer,
so they also approximate batches of more than r samples, penalty terms and residuals.
"""

from dataclasses import dataclass

from mpiddl.arrays import Array, namespace
from mpiddl.compression import Contractive, MessageKey, compressors
from mpiddl.compression.draws import generator_for
from mpiddl.compression.low_rank import LowRankCompressor, LowRankFactors


def shared_normals(like: Array, key: MessageKey) -> Array:
    """Return standard normal numbers shaped like `like`, identical on every rank."""
    generator = generator_for(namespace(like), key.shared_rng())
    return generator.standard_normal(like.size, dtype=like.dtype)


@compressors.register("factors")
@dataclass(frozen=True)
class SufficientFactors(LowRankCompressor):
    """Send randomized low-rank factors. See `LowRankCompressor` for `rank`."""

    keeps_scale = True
    keeps_zeros = False
    stalls_under_adam = False

    def error_bound(self, b: int) -> Contractive:
        """Return delta = r / min(m1, m2) of the worst layer."""
        return Contractive(min((self.rank / side for side in self.min_dims(b)), default=1.0))

    def encode(self, v: Array, payload: Array, key: MessageKey) -> int:
        """Write the factors of `v` (b,)."""
        v, factors = namespace(v).ascontiguousarray(v), LowRankFactors(self, v, payload)  # for BLAS
        factors.all_q[...] = shared_normals(factors.all_q, key)  # Q0, stored in place of Q
        factors.compute_p(v)  # P = M Q0
        factors.orthonormalize()
        factors.compute_q(v)  # Q = P' M
        return self.wire_format(v.size, v.dtype).nbytes
