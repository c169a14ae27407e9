"""Whether a theorem's order implies a claim: each of its terms must be O(the claim).

The constant in O() must not depend on the algorithm's parameters, even on those that the claim
omits. It may depend on the constants of the problem that `constants` selects, such as L and sigma.
"""

from collections.abc import Iterator
from dataclasses import replace
from itertools import product
from typing import NamedTuple

import sympy as sp

from mpiddl_extras.claims.constants import hidden_constants
from mpiddl_extras.claims.monomials import (
    COMPLEMENTS,
    DISTANCE,
    SIZES,
    Monomials,
    before_tuning,
    is_bounded_by,
    with_units,
    without,
)
from mpiddl_extras.claims.statement import Claim, holds_at
from theory.rates.orders import exponent, zeta
from theory.rates.table import CONVEX, STRONGLY_CONVEX, RateResult
from theory.symbols import Delta, L, T, gam, mu

# For what a theorem assumes of the data, the hypotheses of which any one implies it.
_IMPLIED_BY = {
    "any data": {"any", "similar", "iid", "bounded"},
    "similar data": {"similar", "iid", "bounded"},
    "IID data": {"iid"},
    "bounded gradients": {"bounded"},
}
_UNSTABLE_STEP = 2  # gam L, at which even gradient descent need not converge
_SLIGHT_POWER = sp.Rational(1, 100)  # of T, by which a negligible term is smaller


class Comparison(NamedTuple):
    """A theorem's order beside a claim."""

    theorem: str
    terms: Monomials
    step_limits: Monomials  # these must be small, if the claim has a step size
    only_for_large_T: bool
    excess_terms: Monomials  # which are not O(the claim)
    unmet_limits: Monomials  # which the claim's conditions do not keep small
    hides_logarithms: bool = False

    @property
    def num_gaps(self) -> int:
        """The number of reasons why the theorem does not imply the claim."""
        return len(self.excess_terms) + len(self.unmet_limits)


def nearest_theorem(claim: Claim) -> Comparison | None:
    """Return the first theorem that implies the claim, or else the nearest that applies."""
    failed = []
    for comparison in _comparisons(claim):
        if not comparison.num_gaps:
            return comparison
        failed.append(comparison)
    # A theorem for the claim's own class of losses is nearer than one for a wider class.
    return min(failed, key=lambda x: (not x.hides_logarithms, x.num_gaps), default=None)


def for_every_T(claim: Claim, theorem: str) -> Comparison:
    """Return the comparison with one theorem, without the help of a large T."""
    return next(x for x in _comparisons(claim) if x.theorem == theorem)


def negligible_terms(claim: Claim) -> Monomials:
    """Return the terms of a claim that do not matter for large T, whatever their factors."""
    bounded = [*claim.bounded, *claim.where_large(T)]
    return [
        x
        for x in claim.all_terms
        if x.has(sp.exp) or is_bounded_by(x * T**_SLIGHT_POWER, claim.terms, bounded)
    ]


def follows(claim: Claim) -> bool:
    """Return whether a theorem implies the claim."""
    return any(not comparison.num_gaps for comparison in _comparisons(claim))


def symbols_to_fix(claim: Claim) -> list[sp.Symbol]:
    """Return symbols that an author may have hidden in O(), and with which the claim follows."""

    def follows_with(symbols: set[sp.Symbol]) -> bool:
        return follows(replace(claim, fixed=claim.fixed | symbols))

    omitted_parameters = claim.subject.parameters - claim.named
    named_constants = claim.named - claim.subject.parameters - {gam}
    needed = omitted_parameters | named_constants
    if not follows_with(needed):
        return []
    for symbol in sorted(needed, key=str):
        if follows_with(needed - {symbol}):
            needed.remove(symbol)
    return sorted(needed, key=str)


def _comparisons(claim: Claim) -> Iterator[Comparison]:
    rates = claim.subject.rates(claim.losses)
    if claim.losses == STRONGLY_CONVEX:  # its orders are at the tuned step size only
        rates = [*claim.subject.rates(CONVEX), *([] if gam in claim.named else rates)]

    hidden = hidden_constants(claim)
    for only_for_large_T in (False,) if claim.has_range else (False, True):
        for rate in rates:
            if claim.hypotheses & _IMPLIED_BY[rate.assumptions]:
                yield _compare(claim, rate, hidden, only_for_large_T)


def at_any_step(tuned: Monomials) -> tuple[list[sp.Expr], list[sp.Expr]]:
    """Return an order before its step size was tuned, and the products that must be small.

    A term c / T is what remains of the limit gam L c <= 1.
    """
    terms = [before_tuning(x) for x in tuned if exponent(x, T) != -1]
    limits = [gam * L * x * T for x in tuned if exponent(x, T) == -1]
    return [1 / (gam * T), *terms], limits


def _compare(
    claim: Claim, rate: RateResult, hidden: set[sp.Symbol], only_for_large_T: bool
) -> Comparison:
    hidden_units = hidden & {L, mu, Delta, DISTANCE}

    def in_claims_units(term: sp.Expr) -> sp.Expr:
        return without(with_units(term, convex=claim.is_convex), hidden_units)

    bounded = [*claim.bounded, *sp.ordered(hidden)]
    if only_for_large_T:
        bounded += claim.where_large(T)

    terms = [x for x in rate.rate if not (x.has(zeta) and "iid" in claim.hypotheses)]
    limits: list[sp.Expr] = []
    if gam in claim.named:
        terms, limits = at_any_step(terms)
    terms = [in_claims_units(term) for term in terms]

    # In a range that keeps T bounded, any order would follow.
    if is_bounded_by(T, [sp.S.One], bounded) is not False:
        return Comparison(rate.theorem, terms, limits, only_for_large_T, terms, ())

    unmet = []
    if claim.limits_step:
        unmet = [x for x in limits if not _keeps_small(claim, x, bounded, only_for_large_T)]
    bounded += limits
    bounded += [1 / unit for unit in sp.ordered(hidden_units)]
    if gam not in claim.named:  # a model that hardly moves meets any order above the initial error
        bounded += [term / in_claims_units(sp.S.One) for term in claim.terms]

    excess = [x for x in terms if not _in_every_case(claim, x, claim.terms, bounded)]
    for decay in rate.exponential.parts if rate.exponential else ():
        initial_error = in_claims_units(sp.S.One)
        speed = in_claims_units(T / decay.steps) / initial_error
        factor = decay.factor * (1 if DISTANCE in hidden else initial_error)
        terms.append(factor * sp.exp(-speed))
        if not _covers_exponential(claim, factor, speed, bounded):
            excess.append(terms[-1])
    return Comparison(
        rate.theorem, terms, limits, only_for_large_T, excess, unmet, rate.logarithmic
    )


def _covers_exponential(claim: Claim, factor: sp.Expr, speed: sp.Expr, bounded: Monomials) -> bool:
    """Return whether factor exp(-speed) is O(the claim), up to a constant in its exponents."""
    # A logarithm times more steps than make speed = 1 bring the term below any error.
    if claim.count is not None and _in_every_case(claim, 1 / speed, [sp.S.One], bounded):
        return True

    # Half of the exponent outweighs any power of speed, which therefore counts as bounded. The
    # other half outweighs the claim's exponents that are no larger.
    slower = [a for a, b in claim.exponential_terms if _in_every_case(claim, b, [speed], bounded)]
    return _in_every_case(claim, factor, [*claim.terms, *slower], [*bounded, speed])


def _keeps_small(claim: Claim, limit: sp.Expr, bounded: Monomials, only_for_large_T: bool) -> bool:
    """Return whether the conditions bound a product with gam, and exclude an unstable step."""
    on_step = [x for x in claim.conditions if x.has(gam)]
    shrinks_with_T = only_for_large_T and any(x.has(T) for x in on_step)
    upper_limits = [x for x in on_step if exponent(x, gam) >= 0]
    if not shrinks_with_T and all(holds_at(x, {gam: _UNSTABLE_STEP}) for x in upper_limits):
        return False
    return _in_every_case(claim, limit, [sp.S.One], bounded)


def _in_every_case(claim: Claim, term: sp.Expr, order: Monomials, bounded: Monomials) -> bool:
    """Return whether term = O(order). Either a size is at most 2, or 1 - 1 / size is above 1/2."""
    complements = [COMPLEMENTS[x] for x in claim.complemented]
    cases = product(*((SIZES[x], 1 / COMPLEMENTS[x]) for x in claim.complemented))
    return all(is_bounded_by(term, order, [*bounded, *complements, *case]) for case in cases)
