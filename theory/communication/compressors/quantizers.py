"""Worst-case constants of quantizers, with proofs. See `theory.communication.compressors`.

Notation  s: levels or block size; r: a magnitude, relative to the maximum or the norm
"""

import sympy as sp

from theory.common.algebra import is_zero
from theory.common.positivity import Domain
from theory.communication.compressors.base import ErrorBound, ProofOfValue
from theory.symbols import b, s

r = sp.Symbol("r", nonnegative=True)
# Dithering: x is sqrt(b) times the lowest level. omega is x - 1 unless x < BREAKPOINT and s > 1.
x = sp.sqrt(b) * 2 ** (1 - s)
BREAKPOINT = sp.Rational(9, 4)
SMALL_OMEGA = sp.Rational(1, 8) + 2 * x**2 / 9
EPS = sp.Rational(1, 2**8)  # bounds the relative error of rounding to bf16's 8 significant bits
INT8_INTERVALS = 255


@ProofOfValue
def _ternary(omega: sp.Expr) -> bool:
    """The largest entry, 1, is exact; an entry r has variance r - r^2.

    Each of the other b - 1 entries has the budget omega/(b - 1) + omega r^2, which exceeds its
    variance by a square.
    """
    c = 1 / (1 + sp.sqrt(b))
    variance = r * (1 - r) ** 2 + (1 - r) * r**2
    allowed = omega / (b - 1) + omega * r**2
    return is_zero(sp.simplify(allowed - variance - (omega + 1) * (r - c) ** 2))


@ProofOfValue
def _natural(omega: sp.Expr) -> bool:
    """Scaled into [1, 2], an entry r has variance (r - 1)(2 - r): r^2/8 minus a square."""
    variance = (2 - r) * (r - 1) ** 2 + (r - 1) * (2 - r) ** 2
    return is_zero(omega * r**2 - variance - sp.Rational(9, 8) * (r - sp.Rational(4, 3)) ** 2)


@ProofOfValue
def _two_means(delta: sp.Expr) -> bool:
    """The mean of n <= b same-sign entries with squared norm r retains (r + p)/n >= r/b."""
    n = sp.Symbol("n", positive=True)
    q, p = sp.symbols("q p", nonnegative=True)
    return Domain().nonnegative((r + p) / n - r * delta.subs(b, n + q))


@ProofOfValue
def _bf16(delta: sp.Expr) -> bool:
    """Rounding in [1, 2] has relative error at most 2^-8, even when saturating at 2 - 2^-7."""
    largest = 2 - 2 * EPS
    allowed = sp.sqrt(1 - delta)
    margin = allowed * (2 - r) - (2 - r - largest)  # of a saturated entry 2 - r, r >= 0
    return Domain().nonnegative(allowed * (1 + r) - EPS) and is_zero(margin - (1 - EPS) * r)


@ProofOfValue
def _dithering(omega: sp.Expr) -> bool:
    """Below the lowest level t, an entry r has variance r (t - r); above it, see `_natural`.

    For s = 1 all entries are below t. Their variance is r^2/8 + 2 t^2/9 minus a square. If they
    have squared norm y^2, their total variance is also at most x y - y^2. Hence omega <= 1/8 + x
    y - 9 y^2/8, which for x >= 9/4 peaks at y = 1 with the value x - 1.
    """
    t, p, q = sp.symbols("t p q", nonnegative=True)
    allowed = r**2 / 8 + 2 * t**2 / 9
    square = sp.Rational(9, 8) * (r - 4 * t / 9) ** 2
    per_entry = is_zero(allowed - r * (t - r) - square)
    total = allowed.subs({r: 1, t: x})  # the r^2 sum to 1, and the t^2 to x^2

    large_x = BREAKPOINT + p
    y = 1 - q
    margin = large_x - 1 - (sp.Rational(1, 8) + large_x * y - sp.Rational(9, 8) * y**2)
    peaks_at_1 = is_zero(margin - q * (p + sp.Rational(9, 8) * q))

    derived = sp.Piecewise((x - 1, sp.Or(sp.Eq(s, 1), x >= BREAKPOINT)), (total, True))
    return per_entry and peaks_at_1 and bool(omega == derived)


@ProofOfValue
def _int8(delta: sp.Expr) -> bool:
    """Extremes m, n are exact; other errors are at most half a step; (m - n)^2 <= 2 (m^2 + n^2)."""
    m, n = sp.symbols("m n", real=True)
    step = (m - n) / INT8_INTERVALS
    rounded_entries = sp.Max(0, sp.Min(b, s) - 2)  # of a block
    allowed = (1 - delta) / rounded_entries * (m**2 + n**2)
    return is_zero(allowed - (step / 2) ** 2 - ((m + n) / (2 * INT8_INTERVALS)) ** 2)


# Each entry has: whether it is unbiased, omega or else delta, what attains that, and the proof.
QUANTIZERS: dict[str, ErrorBound] = {
    "terngrad": ErrorBound(
        True, (sp.sqrt(b) - 1) / 2, "two magnitudes, 1 once and 1/(1 + sqrt(b))", _ternary
    ),
    "natural": ErrorBound(True, sp.Rational(1, 8), "4/3 times powers of two", _natural),
    "onebit": ErrorBound(False, 1 / b, "positive one-hot vector", _two_means),
    "sketchml": ErrorBound(False, 1 / b, "", _two_means),
    "bf16": ErrorBound(False, 1 - EPS**2, "", _bf16, "1 - 1/2^16"),
    "dithering": ErrorBound(
        True,
        sp.Piecewise((x - 1, sp.Or(sp.Eq(s, 1), x >= BREAKPOINT)), (SMALL_OMEGA, True)),
        "",
        _dithering,
        "x - 1 if s = 1 or x >= 9/4, else 1/8 + 2 x^2/9, where x = sqrt(b) 2^(1-s)",
    ),
    "int8": ErrorBound(
        False,
        1 - sp.Max(0, sp.Min(b, s) - 2) / (2 * INT8_INTERVALS**2),
        "plus and minus c, other entries 0",
        _int8,
        "1 - (min(b, s) - 2)/(2 255^2), block size s",
    ),
}
