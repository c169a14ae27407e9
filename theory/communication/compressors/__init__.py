"""Worst-case constants of the compressors, with proofs and the vectors that attain them.

A compressor C satisfies one of two guarantees for all vectors x of b entries:

unbiased     E C(x) = x and E|C(x) - x|^2 <= omega |x|^2
contractive  E|C(x) - x|^2 <= (1 - delta) |x|^2

`theory.communication.compressors.outcomes` computes the exact moments of C(x).

A proof checks the algebra of its docstring with SymPy. It writes a hypothesis x >= y as x = y + p,
with a slack variable p or q >= 0.

Notation  k: entries kept; s: levels; l1 = sum |x_j|; norm2 = |x|^2; rest = b - k;
          kept, dropped: the retained part of |x|^2, and the squared error
Files     base.py a guarantee | quantizers.py, sparsifiers.py, low_rank.py the families |
          definitions.py the compressors as formulas
"""

import sympy as sp

from theory.common import choices
from theory.common.algebra import is_zero
from theory.common.positivity import Domain
from theory.communication.compressors.base import ErrorBound, ProofOfValue
from theory.communication.compressors.low_rank import LOW_RANK
from theory.communication.compressors.quantizers import QUANTIZERS
from theory.communication.compressors.sparsifiers import EQUAL_MAGNITUDES, SPARSIFIERS
from theory.symbols import Symbol, b, omega, s

__all__ = ["ERROR_BOUNDS", "ErrorBound"]

k = sp.Symbol("k", positive=True)
l1, norm2 = sp.symbols("l1 norm2", positive=True)
rest, p, q, u = sp.symbols("rest p q u", nonnegative=True)

LARGEST_L1 = sp.sqrt(b)  # for norm2 = 1, by `_l1_l2_inequality`
FP16_RELATIVE_ERROR = sp.Rational(1, 2**11)  # bounds rounding to 11 bits; loose by 1 part in 2049
FP16_ABSOLUTE_ERROR = sp.Rational(1, 2**25)  # bounds rounding to float16 below 2^-14


@ProofOfValue
def _identity(omega: sp.Expr) -> bool:
    """C(x) = x."""
    return is_zero(omega)


@ProofOfValue
def _topk(delta: sp.Expr) -> bool:
    """With m the k-th largest square, kept = k m + p and dropped = (b - k) m - q, p and q >= 0."""
    m = sp.Symbol("m", positive=True)
    size = k + rest
    kept = k * m + p
    dropped = rest * m - q
    return Domain().nonnegative((1 - delta.subs(b, size)) * (kept + dropped) - dropped)


@ProofOfValue
def _topk_sign(delta: sp.Expr) -> bool:
    """The k kept magnitudes have minimum m and sum k m + u, so kept = (k m + u)^2 / k.

    The squared excesses over m sum to at most u^2 and the dropped squares to at most (b - k) m^2,
    so norm2 <= b m^2 + 2 m u + u^2. With delta = v <= 1, k = b (v + p) and 1/k = v + q, it follows
    that v norm2 <= kept. Leaving out zeros divides by less than k, which keeps more.
    """
    if not {k / b, 1 / k} <= set(sp.Min.make_args(delta)):  # p, q >= 0
        return False

    m, v, w = sp.symbols("m v w", nonnegative=True)
    kept = b * (v + p) * m**2 + 2 * m * u * (v + w) + (v + q) * u**2  # v + w = 1
    exact = is_zero((k * m + u) ** 2 / k - (k * m**2 + 2 * m * u + u**2 / k))
    return exact and Domain().nonnegative(kept - v * (b * m**2 + 2 * m * u + u**2))


def _random_mask_error(scale: sp.Expr, error2: sp.Expr) -> bool:
    """Check that taking 1 to `scale` with probability k/b, else to 0, has the error `error2`."""
    probability = k / b
    return is_zero(probability * (scale - 1) ** 2 + (1 - probability) - error2)


@ProofOfValue
def _randk(omega: sp.Expr) -> bool:
    """Keeping an entry with probability k/b, scaled by b/k, has relative variance b/k - 1."""
    return _random_mask_error(b / k, omega)


@ProofOfValue
def _unscaled_randk(delta: sp.Expr) -> bool:
    """Keeping an entry with probability k/b has relative squared error 1 - k/b."""
    return _random_mask_error(sp.Integer(1), 1 - delta)


@ProofOfValue
def _mean_magnitude(delta: sp.Expr) -> bool:
    """|x - (l1/b) sign x|^2 = norm2 - l1^2/b, and l1^2 >= norm2 by induction on the entries."""
    scale = l1 / b
    entry = sp.Symbol("x", positive=True)
    exact = is_zero(norm2 - 2 * scale * l1 + b * scale**2 - (norm2 - delta * l1**2))
    induction_step = (entry + l1) ** 2 - (entry**2 + norm2)
    return exact and Domain().nonnegative(induction_step.subs(norm2, l1**2 - p))


def _l1_l2_inequality() -> bool:
    """l1^2 <= b norm2, by induction with the hypothesis norm2 = (l1^2 + p)/b, p >= 0."""
    entry = sp.Symbol("x", positive=True)
    induction_step = ((b + 1) * (entry**2 + norm2) - (entry + l1) ** 2).subs(norm2, (l1**2 + p) / b)
    return is_zero(induction_step - (b * entry - l1) ** 2 / b - p * (1 + 1 / b))


@ProofOfValue
def _qsgd_one_level(omega: sp.Expr) -> bool:
    """For norm2 = 1, entry r rounds to 1 with probability r: variance sum r (1 - r) = l1 - 1."""
    r = Symbol("r", positive=True)
    per_entry = is_zero(r * (1 - r) ** 2 + (1 - r) * r**2 - (r - r**2))
    return per_entry and is_zero(omega - (LARGEST_L1 - 1)) and _l1_l2_inequality()


@ProofOfValue
def _qsgd(omega: sp.Expr) -> bool:
    """With s r = floor + u, the variance u (1 - u)/s^2 is at most 1/(4 s^2) and u/s^2 <= r/s."""
    error2 = u * (1 - u) ** 2 + (1 - u) * u**2

    def bounds_the_sum(total: sp.Expr) -> bool:
        in_equal_shares = is_zero(total * s**2 / b - error2 - (u - sp.Rational(1, 2)) ** 2)
        by_magnitude = is_zero(total * s / LARGEST_L1 * u - error2 - u**2)
        return in_equal_shares or by_magnitude

    return all(map(bounds_the_sum, sp.Min.make_args(omega))) and _l1_l2_inequality()


@ProofOfValue
def _fp16(delta: sp.Expr) -> bool:
    """The maximum is in [2^14, 2^15), so norm2 >= 2^28; each entry meets one of the two bounds."""
    excess = norm2 - 2**28
    dropped = FP16_RELATIVE_ERROR**2 * norm2 + b * FP16_ABSOLUTE_ERROR**2
    allowed = (1 - delta) * norm2
    return is_zero(allowed - dropped - excess * b / sp.Integer(2) ** 78)


@ProofOfValue
def _rescaled(delta: sp.Expr) -> bool:
    """Expand E|Q/(1 + omega) - x|^2 with E|Q|^2 = (1 + omega) norm2 - p, p >= 0."""
    second_moment = (1 + omega) * norm2 - p
    error2 = second_moment / (1 + omega) ** 2 - 2 * norm2 / (1 + omega) + norm2
    return is_zero((1 - delta) * norm2 - error2 - p / (1 + omega) ** 2)


EVERY_VECTOR = "every vector"
QSGD_OMEGA = sp.Min(b / (4 * s**2), sp.sqrt(b) / s)
FP16_DELTA = 1 - FP16_RELATIVE_ERROR**2 - b / sp.Integer(2) ** 78

ERROR_BOUNDS: dict[str, ErrorBound] = {
    "identity": ErrorBound(
        unbiased=True, value=sp.Integer(0), attained_by=EVERY_VECTOR, proof=_identity
    ),
    "topk": ErrorBound(unbiased=False, value=k / b, attained_by=EQUAL_MAGNITUDES, proof=_topk),
    choices.SCALED_SIGN: ErrorBound(False, 1 / b, "one nonzero entry", _mean_magnitude),
    "randk": ErrorBound(True, b / k - 1, EVERY_VECTOR, _randk),
    "randk, not scaled": ErrorBound(False, k / b, EVERY_VECTOR, _unscaled_randk),
    "qsgd, s = 1": ErrorBound(True, sp.sqrt(b) - 1, EQUAL_MAGNITUDES, _qsgd_one_level),
    "qsgd, s > 1": ErrorBound(True, QSGD_OMEGA, "", _qsgd),
    "fp16": ErrorBound(False, FP16_DELTA, "", _fp16, "1 - 1/2^22 - b/2^78"),
    **QUANTIZERS,
    **SPARSIFIERS,
    "topk*sign": ErrorBound(False, sp.Min(k / b, 1 / k), "", _topk_sign),
    **LOW_RANK,
    "Q/(1 + omega)": ErrorBound(False, 1 / (1 + omega), "every vector, if tight for Q", _rescaled),
}
"""By compressor name. Without its common scale, fp16 could underflow or overflow: delta = 0."""
