"""Constants and exact moments of low-rank compressors.

P is an orthonormal basis of M Q0, where Q0 is random with r columns. The decompressed matrix P P' M
retains the fraction pi_i = |P' u_i|^2 of singular value i. A vector of b entries is reshaped into a
matrix of floor(sqrt b) rows and a remainder.

Notation  k: the rank r of the factors; M: the matrix to compress, m1 x m2;
          s_i, u_i: its singular values and left singular vectors
"""

from math import isqrt

import numpy as np
import sympy as sp

from theory.common.algebra import is_zero
from theory.common.arrays import Floats
from theory.common.positivity import Domain
from theory.communication.compressors.base import ErrorBound, ProofOfValue
from theory.symbols import b

k = sp.Symbol("k", positive=True)
rows = sp.floor(sp.sqrt(b))
columns = sp.floor(b / rows)


def _where_factored(constant: sp.Expr, lossless: int) -> sp.Expr:
    """Return a constant for the matrices that are factored. The others are sent whole."""
    if constant.is_Piecewise:
        factored = constant.args[0].expr
        if constant == sp.Piecewise((factored, FACTORS_ARE_SMALLER), (lossless, True)):
            return factored
    return constant


@ProofOfValue
def _random_projection(delta: sp.Expr) -> bool:
    """Larger singular values retain larger fractions, so delta = r / min(m1, m2).

    In the basis u_i, the rows of M Q0 are s_i g_i with i.i.d. g_i. Let x and y be the g of two rows
    with squared singular values s + p and s. The first row retains `retained`(s + p, s), where
    X = x'B^-1 x, Y = y'B^-1 y, G = X Y - (x'B^-1 y)^2 >= 0 and B is the Gram matrix of the other
    rows. Swapping x and y preserves the distribution and gives the second row a fraction that is
    never larger. The fractions sum to r, so Chebyshev's sum inequality, proved by induction, gives
    the result.
    """
    if _where_factored(delta, lossless=1) * rows != k:  # the mean of the fractions
        return False

    s, p, X, Y, G = sp.symbols("s p X Y G", nonnegative=True)

    def retained(this: sp.Expr, other: sp.Expr) -> sp.Expr:
        weight = this * X + this * other * G
        return weight / (1 + weight + other * Y)

    monotone = Domain().nonnegative(sp.together(retained(s + p, s) - retained(s, s + p)))

    # Chebyshev's inequality for two terms: u >= v and m >= n give u m + v n >= u n + v m.
    u, v, m, n = sp.symbols("u v m n")
    return monotone and is_zero(u * m + v * n - u * n - v * m - (u - v) * (m - n))


@ProofOfValue
def _atomo(omega: sp.Expr) -> bool:
    """The a largest singular values are always kept; the others have variance S1^2/c - S2.

    S1 and S2 are the sums of s and s^2 over the others, and c = r - a. Of d + r singular values,
    c + d are sampled, so (c + d) S2 = S1^2 + p. Each of the a largest is at least S1/c, so their
    squares sum to a S1^2/c^2 + q.
    """
    a, d, p, q, S1 = sp.symbols("a d p q S1", nonnegative=True)
    c = sp.Symbol("c", positive=True)
    r = a + c
    S2 = (S1**2 + p) / (c + d)

    # The variance must not exceed omega |M|^2, where omega = (d + r) / r - 1.
    omega = _where_factored(omega, lossless=0).xreplace({rows: d + r, k: r})
    allowed = omega * (S2 + a * S1**2 / c**2 + q)
    return Domain().nonnegative(sp.together(allowed - (S1**2 / c - S2)))


FACTORS_ARE_SMALLER = k * (rows + columns) < rows * columns
DELTA = sp.Piecewise((k / rows, FACTORS_ARE_SMALLER), (1, True))
WORST_MATRIX = "orthogonal rows of equal norm"
FACTORS = ErrorBound(
    unbiased=False,
    value=DELTA,
    attained_by=WORST_MATRIX,
    proof=_random_projection,
    text="r / min(m1, m2) of the worst matrix that is factored",
)
LOW_RANK: dict[str, ErrorBound] = {
    "factors": FACTORS,
    "powersgd": FACTORS,
    "atomo": ErrorBound(
        unbiased=True,
        value=sp.Piecewise((rows / k - 1, FACTORS_ARE_SMALLER), (0, True)),
        attained_by=WORST_MATRIX,
        proof=_atomo,
        text="min(m1, m2) / r - 1 of the worst matrix that is factored",
    ),
}
"""Constants of low-rank compressors by name; powersgd assumes a fresh random Q0."""


def factor_moments(x: Floats, r: int) -> tuple[Floats, Floats]:
    """Return E C(x) (m, b) and E|C(x) - x|^2 (m,), for matrices of at most two rows.

    For r = 1, the expected retained fraction of singular value i is s_i / (s_1 + s_2).
    """
    size = x.shape[-1]
    height = isqrt(size)
    width = size // height
    if r * (height + width) >= height * width:  # the factors would be no smaller
        return x.copy(), np.zeros(len(x))

    # E C(M) = sum_i s_i^2 / (s_1 + s_2) u_i v_i', and the expected squared error is s_1 s_2.
    matrices = x[:, : height * width].reshape(len(x), height, -1)
    left, values, right = np.linalg.svd(matrices, full_matrices=False)
    kept = left * (values**2 / values.sum(axis=1, keepdims=True))[:, None] @ right
    mean = np.hstack((kept.reshape(len(x), -1), x[:, height * width :]))
    return mean, values.prod(axis=1)


def atomo_moments(x: Floats, r: int) -> tuple[Floats, Floats]:
    """Return the moments of ATOMO as in `factor_moments`; its variance is 2 s_1 s_2."""
    return x.copy(), 2 * factor_moments(x, r)[1]
