"""A number of steps that reaches the error eps, as the rate that it states.

Up to a constant, a count is at least a sum if it is at least each term. A term c / eps^k then asks
for eps >= (c / count)^(1 / k), and these make up the rate. A term without eps is a least count.
"""

import sympy as sp

from mpiddl.errors import ConfigurationError
from mpiddl_extras.claims.monomials import (
    COMPLEMENTS,
    LOGARITHM,
    PRECISION,
    SIZES,
    monomials_of,
    without,
)
from theory.rates.orders import exponent
from theory.symbols import T

EXAMPLE = "'T = sigma^2/(n eps^2) + 1/eps', or 'T/H = ...' for rounds and 'nT = ...' for gradients"


def rate_of_complexity(count: sp.Expr, needed: sp.Expr) -> tuple[sp.Expr, list[sp.Expr]]:
    """Solve count = O(needed) for eps. Return it, and what is at most 1 where it holds."""
    if (count / T).has(T, PRECISION, LOGARITHM) or needed.has(T):
        raise ConfigurationError(
            f"the left side must count steps, and the right side have no T, as in {EXAMPLE}"
        )

    differences = {complement: 1 - 1 / SIZES[x] for x, complement in COMPLEMENTS.items()}
    terms = []
    conditions = []
    for term in monomials_of(needed / count):
        power = exponent(term, PRECISION)
        factor = without(term, [PRECISION]).xreplace(differences)
        if power < 0:
            raise ConfigurationError("a number of steps cannot fall as eps does")
        if power:
            terms.append(factor ** (1 / power))
        else:
            conditions.append(without(factor, [LOGARITHM]))

    if not terms:
        raise ConfigurationError(
            f"with noisy gradients, a number of steps has a power of 1/eps, as in {EXAMPLE}"
        )
    return sp.Add(*terms), conditions
