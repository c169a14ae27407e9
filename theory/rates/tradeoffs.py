"""Communication trade-offs: the period H, ratio delta and staleness s that minimize training time.

A bound b/(gam T) + rest <= eps requires T = b / (gam (eps - rest)) steps. With gs seconds per
gradient and es per exchange of the full vector, a step takes

    gs + es / H          if workers exchange every H steps
    gs + delta es        if they send a fraction delta of the entries
    (gs + es) / (s + 1)  with staleness s, but at least gs

while `rest` grows with H, 1 / delta and s. The time to reach eps is minimal either at its one
positive stationary point, which SymPy derives from the catalogue's bound, or at a boundary: H = 1,
delta = 1, or s = es / gs, which hides all communication.

>>> from theory.rates.tradeoffs import best_value
>>> numbers = {"L": 1, "n": 8, "sigma2": 4, "gam": 0.01, "eps": 0.1, "gs": 1}
>>> [round(best_value("H", es=es, **numbers)) for es in (1, 10, 100)]
[32, 96, 249]

Ten times slower communication calls for about three times as many local steps, as long as they add
little error.

`hidden_density` finds the largest top-k message that s seconds of computation can hide, as in
Pipe-SGD. For an all-gather (`theory.communication.cost`) of k values and their indices
(`theory.communication.wire`) on n ranks,

    latency ceil(log2 n) + byte_time (n - 1) (k w + index_bytes(b, k) + 4)  <=  s

On a fast network k = b, and compression gains nothing. With 25 million entries, 32 ranks, 10 Gbit/s
Ethernet and 0.1 s per gradient, one entry in thirty can be hidden:

>>> from theory.rates.tradeoffs import hidden_density
>>> round(float(hidden_density(0.1, n=32, b=25_000_000, w=4, latency=2e-5, byte_time=8e-10)), 3)
0.033
"""

from bisect import bisect_left
from collections.abc import Mapping
from fractions import Fraction
from functools import cache
from math import inf
from typing import NamedTuple

import sympy as sp

from theory import catalogue
from theory.communication.cost import ALLGATHER
from theory.communication.wire import PAYLOAD_BYTES
from theory.symbols import (
    H,
    T,
    delta,
    eps,
    exchange_time,
    gradient_time,
    n,
    s,
    sigma2,
    symbol,
    tauavg,
    zeta2,
)


class Tradeoff(NamedTuple):
    """The theorem and the time per step that determine a parameter's best value."""

    family: str  # the module in which to read the theorem
    theorem: str
    substitution: Mapping[sp.Symbol, sp.Expr]
    step_time: sp.Expr


TRADEOFFS: Mapping[str, Tradeoff] = {
    "H": Tradeoff("local_sgd", "local-sgd-convex-iid", {}, gradient_time + exchange_time / H),
    "delta": Tradeoff(
        "error_feedback", "ef-sgd-convex", {zeta2: sp.S.Zero}, gradient_time + delta * exchange_time
    ),
    "s": Tradeoff(  # treat the mean of n gradients as one gradient with variance sigma2 / n
        "delayed",
        "asgd-nonconvex",
        {tauavg: s, sigma2: sigma2 / n},
        (gradient_time + exchange_time) / (s + 1),
    ),
}


def time_to_target(parameter: str) -> sp.Expr:
    """Return the time to reach eps, up to a factor independent of `parameter`."""
    tradeoff = TRADEOFFS[parameter]
    bound = catalogue.THEOREMS[tradeoff.theorem].bound
    rest = sp.limit(bound.subs(tradeoff.substitution), T, sp.oo)
    return tradeoff.step_time / (eps - rest)


@cache
def stationary_point(parameter: str) -> sp.Expr:
    """Return the value of "H", "delta" or "s" that minimizes the time to reach eps."""
    free = sp.Dummy("x")  # unrestricted in sign: the other root is negative
    slope = sp.diff(time_to_target(parameter).subs(symbol(parameter), free), free)
    roots = sp.solve(sp.numer(sp.together(slope)), free)
    return next(root for root in roots if _is_positive_root(root))


def best_value(parameter: str, **numbers: float) -> float:
    """Return the best value of `parameter` within its range, given the other symbols."""
    max_staleness = numbers[exchange_time.name] / numbers[gradient_time.name]
    ranges = {"H": (1, inf), "delta": (0, 1), "s": (0, max_staleness)}
    known = {symbol(name): value for name, value in numbers.items()}
    low, high = ranges[parameter]
    return min(max(float(stationary_point(parameter).subs(known)), low), high)


def _is_positive_root(root: sp.Expr) -> bool:
    """Whether `root` is the positive root, tested numerically at a large eps."""
    return bool(root.subs(eps, 100).subs(n, 2).subs({x: 1 for x in root.free_symbols}) > 0)


def hidden_density(
    seconds: float,
    *,
    n: int,
    b: int,
    w: int,
    latency: float,
    byte_time: float,
    gather: str = "bruck",
) -> Fraction:
    """Return the largest density k / b that can be all-gathered in `seconds`; 0 if none."""

    def too_slow(k: int) -> bool:
        payload = int(PAYLOAD_BYTES["topk"](b, w, Fraction(k, b)))
        cost = ALLGATHER[gather].at(n=n, b=payload, latency=latency, byte_time=byte_time)
        return cost.time > seconds

    return Fraction(bisect_left(range(1, b + 1), True, key=too_slow), b)
