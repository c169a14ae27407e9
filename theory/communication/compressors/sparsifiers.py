"""Worst-case constants of sparsifiers, with proofs. See `theory.communication.compressors`.

Notation  k: entries kept, exactly or on average; s: bin size;
          norm2 = sum_i |x_i|^2, where x_i is the vector of rank i
"""

import sympy as sp

from theory.common.algebra import is_zero
from theory.common.positivity import Domain
from theory.communication.compressors.base import ErrorBound, ProofOfValue
from theory.symbols import b, n, s

k, c, norm2 = sp.symbols("k c norm2", positive=True)
m, p, q, t, rest, others = sp.symbols("m p q t rest others", nonnegative=True)
NATURAL = sp.Rational(9, 8)  # 1 + omega of natural compression: rounding to powers of two


@ProofOfValue
def _keeps_largest(delta: sp.Expr) -> bool:
    """With m the largest square, m + p is kept out of a total of b m - q, for p, q >= 0."""
    return Domain().nonnegative(m + p - delta * (b * m - q))


def _is_sampling_variance(omega: sp.Expr, probability: sp.Expr) -> bool:
    """Mapping 1 to 1/c with probability c, else to 0, has variance 1/c - 1."""
    variance = sp.expand(c * (1 / c - 1) ** 2 + (1 - c))
    return is_zero(omega - variance.subs(c, probability))


@ProofOfValue
def _bernoulli(omega: sp.Expr) -> bool:
    """Each entry is kept with the same probability c, so its relative variance is 1/c - 1."""
    return _is_sampling_variance(omega, KEEP_PROBABILITY)


@ProofOfValue
def _optimal_sampling(omega: sp.Expr) -> bool:
    """The probabilities p = min(1, size/u) minimize the variance, so they do no worse than k/b.

    Let c be any probabilities with sum k. Where p = size/u, size^2 (1/c - 1/p) >= -u^2 (c - p). The
    same holds where p = 1 and size = u + q, because c <= 1. The differences c - p sum to 0.
    """
    size = p * m  # m is u
    sampled_case = size**2 * (1 / c - 1 / p) + m**2 * (c - p) - m**2 * (c - p) ** 2 / c
    c_at_most_1 = 1 / (1 + rest)
    always_kept_case = (m + q) ** 2 * (1 / c_at_most_1 - 1) + m**2 * (c_at_most_1 - 1)
    is_optimal = is_zero(sampled_case) and Domain().nonnegative(always_kept_case)
    return is_optimal and _is_sampling_variance(omega, k / b)


@ProofOfValue
def _randk_natural(omega: sp.Expr) -> bool:
    """Composing unbiased compressors multiplies their second-moment factors 1 + omega."""
    probability = k / b
    scale = b / k
    second_moment = probability * scale**2 * NATURAL
    return is_zero(second_moment - 1 - omega)


@ProofOfValue
def _topk_natural(delta: sp.Expr) -> bool:
    """Rounding retains 1/(1 + omega) of the kept k m + p; the other b - k squares are at most m."""
    kept = k * m + p
    dropped = rest * m - q
    return Domain().nonnegative(kept / NATURAL - delta.subs(b, k + rest) * (kept + dropped))


@ProofOfValue
def _adacomp(delta: sp.Expr) -> bool:
    """A bin of s entries keeps its maximum, 1, and `others` more, with squared norm 1 + p.

    Each of the `rest` dropped entries has a square of at most 1, whatever the update.
    """
    size = 1 + rest + others
    kept = 1 + p
    dropped = rest - q
    return Domain().nonnegative(kept - delta.subs(sp.Min(b, s), size) * (kept + dropped))


@ProofOfValue
def _threelc(delta: sp.Expr) -> bool:
    """Rounding to m retains m (2 - m) of the maximum, 1, and 2 m u of an entry m/2 + u.

    Smaller entries retain nothing. For u <= 1 - m/2, 2 m u is at least m (2 - m) >= delta times the
    excess of the entry's square over m^2/4.
    """
    m = 2 - t
    u = t / 2 - p
    margin = 2 * m * u - m * (2 - m) * ((m / 2 + u) ** 2 - m**2 / 4)
    without_excess = 1 + (b - 1) * MULTIPLIER**2 / 4  # the largest such squared norm
    exact = is_zero(1 - (MULTIPLIER - 1) ** 2 - delta * without_excess)
    return exact and is_zero(margin - m * u * (m**2 / 2 + t * p))


@ProofOfValue
def _sparse_binary(delta: sp.Expr) -> bool:
    """Scale the top k of n same-sign entries to sum 1, so that their mean retains 1/k.

    Let r/k be the smallest of them. The squared norm of all n is largest at r = 0 (one nonzero
    entry: 1) or r = 1 (equal entries: n/k^2, or n/k if n < k). If each sign retains at most 1/k,
    the total is largest with one entry per sign (2), or with k entries of one sign and all others
    of the opposite sign (1 + (b - k)/k^2, or b/k if b < 2 k).
    """
    r = sp.Symbol("r")
    n = k + rest
    squares = n * (r / k) ** 2 + 2 * (r / k) * (1 - r) + (1 - r) ** 2
    margin = (1 - r) + r * n / k**2 - squares
    peaks_at_an_end = is_zero(margin - r * (1 - r) * (rest / k**2 + 1 - 1 / k))

    total_over_retained = sp.Max(sp.Min(b, 2 * k), k + (b - k) / k)
    return peaks_at_an_end and bool(delta * total_over_retained == 1)


EQUAL_MAGNITUDES = "all magnitudes equal"
# The probability that an entry is sent, if an empty Bernoulli mask is replaced by one entry.
KEEP_PROBABILITY = k / b + (1 - k / b) ** b / b
MULTIPLIER = s / 4  # sparsity multiplier of 3LC, with s in quarters

# Each entry has: whether it is unbiased, omega or else delta, what attains that, and the proof.
SPARSIFIERS: dict[str, ErrorBound] = {
    "threshold": ErrorBound(False, 1 / b, f"{EQUAL_MAGNITUDES}, below threshold", _keeps_largest),
    "sampled": ErrorBound(False, 1 / b, "", _keeps_largest),
    "gaussiank": ErrorBound(False, 1 / b, "", _keeps_largest),
    "bernoulli": ErrorBound(True, 1 / KEEP_PROBABILITY - 1, "every vector", _bernoulli),
    "optimal": ErrorBound(True, b / k - 1, EQUAL_MAGNITUDES, _optimal_sampling),
    "variance": ErrorBound(False, 1 / b, f"{EQUAL_MAGNITUDES}, first step", _keeps_largest),
    "adacomp": ErrorBound(False, 1 / sp.Min(b, s), "", _adacomp),
    "threelc": ErrorBound(
        False,
        MULTIPLIER * (2 - MULTIPLIER) / (1 + (b - 1) * MULTIPLIER**2 / 4),
        "half the scale, all but the largest",
        _threelc,
        "m (2 - m)/(1 + (b - 1) m^2/4), m the factor",
    ),
    "binary": ErrorBound(False, 1 / sp.Max(sp.Min(b, 2 * k), k + (b - k) / k), "", _sparse_binary),
    "randk*natural": ErrorBound(True, NATURAL * b / k - 1, "4/3 in all entries", _randk_natural),
    "topk*natural": ErrorBound(False, k / b / NATURAL, "4/3 in all entries", _topk_natural),
}


@ProofOfValue
def _cyclic_leader(delta: sp.Expr) -> bool:
    """Each rank leads once in n rounds and keeps k/b of its squared norm plus p; others keep q."""
    kept = (k / b * norm2 + p + q) / n
    return Domain().nonnegative(kept / norm2 - delta)


CYCLIC_LEADER = ErrorBound(False, k / (n * b), "", _cyclic_leader)
"""Top-k in which the ranks take turns choosing the indices that all send.

Its delta is the retained fraction of `norm2`, averaged over n rounds.
"""
