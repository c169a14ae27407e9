"""Three lower bounds on convex losses. They contradict a claim by its exponents, without runs.

Each has an instance with one flat direction of curvature a, which starts at the distance D. A
constant step below 1 / (a T) leaves the error a D^2 there, and a larger one has another cost.

noise  It leaves sigma^2 / (a n T), and no other method does better: n T gradients with Gaussian
       noise cannot tell apart two optima that are sigma / (a sqrt(n T)) apart (Le Cam's argument).
start  With a = L / T, a step above 2 / L diverges in a second direction of curvature L.
drift  Slopes of +-zeta move the workers gam lag zeta apart. Where the curvature falls from L to
       L / 2 at the optimum, that biases their mean by as much, and leaves L (gam lag zeta)^2.

The worst a makes the two errors equal, unless strong convexity keeps it at mu.

The noise bound is proved for all methods. The start bound covers all but the asynchronous ones; it
is proved, or with a delay computed. The drift bound is computed, for local steps and plain gossip
on different data. If a formula lacks the error's unit, the instances keep L, D, sigma, zeta and G
fixed, unless a condition ties them to a parameter. If it has mu only within kappa, it must also
fail where mu is fixed and L grows.
"""

from collections.abc import Iterator
from dataclasses import replace
from itertools import product
from typing import NamedTuple

import sympy as sp

from mpiddl_extras.claims.constants import varying_constants
from mpiddl_extras.claims.monomials import (
    COMPLEMENTS,
    DISTANCE,
    is_bounded_by,
    is_unbounded,
    p,
    pinned,
    symbols_of,
)
from mpiddl_extras.claims.statement import Claim
from theory.rates.orders import GRADIENT_SCALES, G, exponent, sigma, zeta
from theory.rates.table import STRONGLY_CONVEX
from theory.symbols import Delta, H, L, T, gam, mu, n, tau

NOISE, START, DRIFT = CAUSES = "noise", "start", "drift"
INSTANCES = {
    NOISE: "a parabola with Gaussian noise, whose optimum no method finds faster",
    START: "a quadratic loss with the curvatures L and L/T, on equal data and without noise",
    DRIFT: "a loss whose curvature halves at the optimum, with slopes of +-zeta, without noise and "
    "without an exact mean in every step",
}
_SLIGHT_POWER = sp.Rational(1, 100)  # of every symbol, which a growing value exceeds
_MAX_SPEEDS = 3  # of exponential terms; each doubles the cases


class LowerBound(NamedTuple):
    """On its instance, the error is at least a multiple of `term` wherever `where` are bounded."""

    cause: str
    term: sp.Expr
    where: tuple[sp.Expr, ...]
    curvature: sp.Expr  # of the flat direction


def lower_bounds(lag: sp.Expr, *, strongly_convex: bool) -> Iterator[LowerBound]:
    """Yield the bounds for a method whose workers drift for about `lag` steps."""
    a = sp.Dummy(positive=True)
    # For each cause: its error at the step 1 / (a T), the worst a, and where that error is reached.
    floors = {
        NOISE: (sigma**2 / (a * n * T), sigma / (DISTANCE * sp.sqrt(n * T)), ()),
        DRIFT: (
            L * (lag * zeta / (a * T)) ** 2,
            sp.cbrt(L) * (lag * zeta / (T * DISTANCE)) ** sp.Rational(2, 3),
            (L * lag / (a * T),),
        ),
    }
    for cause, (floor, worst, limits) in floors.items():
        regimes = {mu: [worst / mu], worst: [mu / worst]} if strongly_convex else {worst: []}
        for curvature, regime in regimes.items():
            term, *where = (
                sp.expand_power_base(x.subs(a, curvature)) for x in (floor, a / L, *limits, *regime)
            )
            yield LowerBound(cause, term, (*where,), curvature)
    yield LowerBound(START, L * DISTANCE**2 / T, (mu * T / L,) * strongly_convex, L / T)


def is_proved(bound: LowerBound, claim: Claim) -> bool:
    """Return whether the argument above is a proof for this method. Otherwise it is computed."""
    return bound.cause == NOISE or (bound.cause == START and tau not in claim.subject.parameters)


def exceeding_bound(claim: Claim) -> LowerBound | None:
    """Return a lower bound that outgrows the claim, however its omissions are read."""
    if not _has_instances(claim):
        return None
    curvatures = _curvatures_at_one(claim)
    if claim.formula_with_gap is not None:  # every instance can have the largest initial gap
        claim = replace(claim, formula=claim.formula_with_gap.subs(Delta, L * DISTANCE**2))

    readings = product(varying_constants(claim), curvatures)
    found = [_exceeding_in(claim, _range_of(claim, *reading)) for reading in readings]
    bounds = [bound for bound in found if bound is not None]
    if len(bounds) < len(found):
        return None
    return min(bounds, key=lambda x: is_proved(x, claim), default=None)  # the weakest basis counts


def _curvatures_at_one(claim: Claim) -> list[set[sp.Symbol]]:
    """Return which of L and mu an order without units takes as constants, in each reading.

    One that has mu only within kappa may mean L = 1, or mu = 1 and L = kappa.
    """
    if claim.formula_with_gap is not None:
        claim = replace(claim, formula=claim.formula_with_gap)
    with_mu = [x for x in (*claim.terms, *claim.least_counts) if x.has(mu)]
    if not with_mu:
        return [{L, mu}]

    is_within_kappa = all(exponent(x, L) / exponent(x, mu) <= -1 for x in with_mu)
    if is_within_kappa and is_unbounded(L, [*claim.bounded, *pinned([mu])]):
        return [{L}, {mu}]
    return [{L}]


def _exceeding_in(claim: Claim, bounded: list[sp.Expr]) -> LowerBound | None:
    # A term a exp(-b) is at most a, and is below any power if b grows.
    exponential_terms = claim.exponential_terms
    speeds = [*dict.fromkeys(speed for _, speed in exponential_terms)]
    if len(speeds) > _MAX_SPEEDS:
        return None

    for bound in _bounds_for(claim):
        for growing in sp.subsets(speeds):
            terms = [*claim.terms, *(a for a, b in exponential_terms if b not in growing)]
            where = [*bounded, *bound.where]
            where += [x for speed in growing for x in _where_growing(claim, speed)]
            if is_bounded_by(bound.term, terms or [bound.term / T], where) is False:
                return bound
    return None


def _has_instances(claim: Claim) -> bool:
    """Return whether the instances meet the hypotheses, and give every symbol its value."""
    has_difference = symbols_of(claim.bounded) & {*COMPLEMENTS.values()}  # as in lam = 1 - 1/n
    assumes_more = claim.hypotheses & {"hessian", "other"}
    return claim.is_convex and not (assumes_more or has_difference or claim.uncontrolled)


def _bounds_for(claim: Claim) -> Iterator[LowerBound]:
    """Yield the bounds that hold for the claim's method, under its hypotheses."""
    # A compressor may lose nothing, so only the period and the graph count. Compressed gossip also
    # has a consensus step size, which the instance lacks.
    subject = claim.subject
    lag = H if subject.lag.has(H) else sp.S.One
    lag /= p if (subject.lag / lag) == 1 / p else 1

    # Nothing drifts if H = 1, n = 1 or mu = L. Orders cannot tell these from any other constants.
    in_range = replace(claim, fixed=frozenset()).bounded
    applies = {
        NOISE: True,
        START: not subject.is_asynchronous,
        DRIFT: not claim.hypotheses & {"iid", "quadratic"}
        and all(is_unbounded(x, in_range) for x in (lag, n, L / mu)),
    }
    for bound in lower_bounds(lag, strongly_convex=claim.losses == STRONGLY_CONVEX):
        if applies[bound.cause] and not claim.can_avoid(bound.term):
            yield bound


def _range_of(claim: Claim, varying: set[sp.Symbol], curvatures: set[sp.Symbol]) -> list[sp.Expr]:
    """Return the monomials that are bounded on instances of the claim, however it is meant."""
    constants = (claim.subject.parameters - claim.named) | {*COMPLEMENTS.values()}
    if not claim.has_units:  # then O() hides some scale, and it is not known which
        constants |= {DISTANCE, *GRADIENT_SCALES, *curvatures}

    bounded = [*claim.bounded, *pinned(constants - varying), *_where_growing(claim, T)]
    if "bounded" in claim.hypotheses:
        bounded.append(L * DISTANCE / G)
    if not claim.has_range:
        bounded += claim.where_large(T)
    if gam in claim.named and not claim.limits_step:
        bounded += claim.where_large(1 / gam)
    for least_count in claim.least_counts:  # it may hide a logarithm
        bounded += _where_growing(claim, 1 / least_count)
    return bounded


def _where_growing(claim: Claim, value: sp.Expr) -> list[sp.Expr]:
    """Return the monomials that are bounded if `value` grows as soon as any symbol changes."""
    symbols = {*claim.named, *claim.subject.parameters, *GRADIENT_SCALES, L, mu, DISTANCE}
    return [x**_SLIGHT_POWER / value for x in pinned(symbols)]
