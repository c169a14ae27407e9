"""The constants of the problem that O() hides, such as L and sigma.

It hides those that a formula omits, but none that a condition ties to a parameter. Under
T <= kappa, a constant that may depend on kappa would also hide T, and any rate would hold.
"""

from collections.abc import Iterable

import sympy as sp

from mpiddl_extras.claims.monomials import DISTANCE, SIZES, is_unbounded, pinned, symbols_of
from mpiddl_extras.claims.statement import Claim
from theory.rates.orders import G, sigma, zeta
from theory.rates.table import STRONGLY_CONVEX
from theory.symbols import Delta, H, L, T, mu


def hidden_constants(claim: Claim) -> set[sp.Symbol]:
    """Return the constants of the problem on which the constant in O() may depend."""
    hidden = _omitted_constants(claim)
    if _limit_a_parameter(claim, hidden):
        # A condition also ties the constants that bound its own, as L bounds mu.
        others = hidden - symbols_of(claim.conditions)
        hidden = {x for x in others if not _limit_a_parameter(claim, [x])}

    # G stands for sigma and zeta, and a hidden D hides the factor L D^2 of an exponential term.
    if "bounded" in claim.hypotheses and _limit_a_parameter(claim, [G]):
        hidden -= {sigma, zeta}
    if claim.losses == STRONGLY_CONVEX and _limit_a_parameter(claim, [L]):
        hidden -= {DISTANCE}
    return hidden


def varying_constants(claim: Claim) -> list[set[sp.Symbol]]:
    """Return each least set of omitted constants that must vary, for the parameters to do so.

    Under kappa = n, the user may think of either L or mu as the one that varies.
    """
    omitted = _omitted_constants(claim)
    found: list[set[sp.Symbol]] = []
    for choice in map(set, sp.subsets([*sp.ordered(omitted - hidden_constants(claim))])):
        if not any(x <= choice for x in found) and not _limit_a_parameter(claim, omitted - choice):
            found.append(choice)
    return found


def _omitted_constants(claim: Claim) -> set[sp.Symbol]:
    if claim.has_units:
        return set()
    constants = {L, DISTANCE if claim.is_convex else Delta, sigma}
    if claim.has_heterogeneity:
        constants.add(zeta)
    if "bounded" in claim.hypotheses:
        constants.add(G)
    if claim.losses == STRONGLY_CONVEX:
        constants.add(mu)
    return constants - symbols_of([claim.formula, *claim.least_counts])


def _limit_a_parameter(claim: Claim, constants: Iterable[sp.Symbol]) -> bool:
    """Return whether fixed constants would limit a parameter that can otherwise grow.

    That is also so if they limit it beside the others, as in T <= kappa n. The period and the step
    size are exempt from this, since a method may choose them by the constants.
    """
    if not symbols_of(claim.conditions) - claim.subject.parameters:
        return False
    fixed_constants = pinned(constants)
    parameters = claim.subject.parameters
    sizes = [SIZES.get(x, x) for x in sp.ordered(parameters)]
    sizes += [T / H] if H in parameters else []

    for size in sizes:
        beside_others = [*claim.bounded, *pinned(parameters - size.free_symbols - {T, H})]
        if is_unbounded(size, [*beside_others, *fixed_constants]):
            continue
        if is_unbounded(size, beside_others):
            return True
        can_grow = is_unbounded(size, claim.bounded)
        if can_grow and not is_unbounded(size, [*claim.bounded, *fixed_constants]):
            return True
    return False
