"""Error bounds of the compressed reduce-scatter R = C(u), u = mean_i C(v_i).

Each of n workers compresses its vector v_i with C. The owner of a shard, one slice of the vector,
averages what it receives and compresses that again. E|C(x) - x|^2 / |x|^2 is at most omega for an
unbiased C, and 1 - delta for a contractive one.

Bounds are relative to V^2 = mean_i |v_i|^2, and take the constant of C on the worst shard: squared
errors and norms add over shards. v is the exact mean, so |v| <= V.
"""

from math import sqrt


def variance(omega: float, n: int) -> float:
    """Return the bound on E|R - v|^2 / V^2 for an unbiased C with independent errors; E R = v.

    E|u - v|^2 <= (omega / n) V^2, and the second error, uncorrelated with the first, is at most
    omega E|u|^2 <= omega (1 + omega / n) V^2. Random-k attains the bound if all v_i are equal.
    """
    return (1 + omega) * (1 + omega / n) - 1


def contraction(delta: float) -> float:
    """Return delta' with E|R - v|^2 <= (1 - delta') V^2 for a contractive C.

    With a = sqrt(1 - delta), |u - v| <= a V and |R - u| <= a (1 + a) V in the root mean square.
    The result is positive for delta > 0.83, as with fp16, bf16 and int8; otherwise see `residual`.
    """
    a = sqrt(1 - delta)
    return 1 - (a * (2 + a)) ** 2


def residual(delta: float) -> float:
    """Return the bound on |sum_t (R_t - v_t)| / max_t V_t with error feedback at both stages.

    The sum is minus the workers' mean residual, minus the owners' residual. A residual whose inputs
    are at most G satisfies e <= a (e + G), so e <= r G with r = a / (1 - a). The owners' inputs are
    at most (1 + 2 r) V, since a message is its input plus a difference of two residuals.
    """
    a = sqrt(1 - delta)
    r = a * (1 + a) / delta
    return 2 * r * (1 + r)
