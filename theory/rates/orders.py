"""Reduce a rate to its order: a sum of monomials, without constant and logarithmic factors.

Every parameter is rewritten as a variable that is at least 1 and grows with the difficulty, such
as 1 / (1 - lam). A monomial is then dropped if another has no smaller exponent in any of them.
"""

import math
from collections import Counter
from collections.abc import Iterable, Sequence
from functools import cache
from itertools import combinations, product
from typing import NamedTuple

import sympy as sp

from theory import symbols
from theory.common import choices
from theory.common.evaluation import PreciseExpression
from theory.symbols import T, distance_bound, laplacian_norm, n, sigma2_star, symbol, zeta2_star

INVERSE_GAP, COMPRESSION_RATIO, VARIANCE_FACTOR, MOMENTUM_HORIZON = sp.symbols(
    "GAP RATIO VARIANCE MEMORY", positive=True
)
COUPLING_TIME = sp.Symbol("COUPLING", positive=True)
SERVER_RATIO = sp.Symbol("SERVER", positive=True)
CONDITION_NUMBER = sp.Symbol("KAPPA", positive=True)  # L / mu, in an order that shows mu
GRADIENT_SCALES = sigma, zeta, G = sp.symbols("sigma zeta G", positive=True)  # of any size
# The symbols of `theory.symbols` in these variables.
RESCALING = {
    **dict.fromkeys(("L", "Lmax", symbols.L_rms.name, "mu", "Delta", "R2"), sp.Integer(1)),
    **dict.fromkeys((choices.INITIAL_GRAD_ERROR, distance_bound.name), sp.Integer(1)),
    **dict.fromkeys(("sigma2", sigma2_star.name), sigma**2),
    **dict.fromkeys(("zeta2", zeta2_star.name, "zmax2", "zsmax2"), zeta**2),
    **dict.fromkeys(("lam", "nu"), 1 - 1 / INVERSE_GAP),
    "a": sp.Integer(2),  # at 1, the term (a - 1)^2 / T^2 of the start would vanish
    **dict.fromkeys(("G2", "Gmax2"), G**2),
    choices.CONSENSUS_STEP: 1 / COUPLING_TIME,
    "delta": 1 / COMPRESSION_RATIO,  # k / d for top-k
    "deltaS": 1 / SERVER_RATIO,
    "omega": VARIANCE_FACTOR - 1,
    "mom": 1 - 1 / MOMENTUM_HORIZON,
    laplacian_norm.name: sp.Integer(2),  # its largest value
}

# The way back, to the symbols that the table prints.
DISPLAY_FORMS = {
    INVERSE_GAP: 1 / sp.Symbol("p", positive=True),
    COMPRESSION_RATIO: 1 / symbol("delta"),
    SERVER_RATIO: 1 / symbols.delta_server,
    VARIANCE_FACTOR: sp.Symbol("q", positive=True),
    COUPLING_TIME: 1 / symbol(choices.CONSENSUS_STEP),
    MOMENTUM_HORIZON: 1 / (1 - symbol("mom")),
    CONDITION_NUMBER: 1 / symbols.mu,
}


class ExponentialTerm(NamedTuple):
    """The term `factor` exp(-c T / `steps`) of an order, for a constant c > 0.

    Both are monomials, or else sums that differ by a monomial factor.
    """

    factor: sp.Expr
    steps: sp.Expr

    @property
    def parts(self) -> list[ExponentialTerm]:
        """Terms in monomials whose sum has the same order; that with the most steps dominates."""
        ratio = sp.cancel(self.factor / self.steps)
        return [ExponentialTerm(ratio * x, x) for x in sp.Add.make_args(self.steps)]


def rescale(expression: sp.Expr) -> sp.Expr:
    """Rewrite in the variables of this module; problem constants and logarithms become 1."""
    expression = expression.xreplace(dict.fromkeys(expression.atoms(sp.log), sp.Integer(1)))
    return expression.xreplace({symbol(name): value for name, value in RESCALING.items()})


def exponent(monomial: sp.Expr, variable: sp.Symbol) -> sp.Rational:
    """Return the power of `variable` in a monomial."""
    return sp.Rational(monomial.as_powers_dict().get(variable, 0))


def _prune(monomials: Iterable[sp.Expr]) -> tuple[sp.Expr, ...]:
    """Drop each monomial that is at most another, or the geometric mean of two others."""
    remaining = sorted(set(monomials), key=lambda x: (-exponent(x, T), sp.default_sort_key(x)))
    powers = {x: Counter({} if x == 1 else x.as_powers_dict()) for x in remaining}
    bases = {base for x in remaining for base in powers[x]}

    def dominated(x: sp.Expr, y: sp.Expr, z: sp.Expr) -> bool:
        """Whether x^2 <= y z: the quotient has only positive powers of variables that are >= 1."""
        gaps = ((base, powers[y][base] + powers[z][base] - 2 * powers[x][base]) for base in bases)
        return all(k == 0 or (k > 0 and b.is_Symbol and b not in GRADIENT_SCALES) for b, k in gaps)

    for x in powers:
        others = [y for y in remaining if y != x]
        pairs = combinations([y for y in others if powers[y][T] == powers[x][T]], 2)
        if any(dominated(x, y, y) for y in others) or any(dominated(x, *pair) for pair in pairs):
            remaining = others
    return tuple(remaining)


def _monomial(total: sp.Expr) -> sp.Expr | None:
    """Return the monomial that is within a constant factor of a sum, if there is one.

    Terms may cancel, as in 1 - sqrt(1 - 1/x), so the exponents are measured, and then confirmed at
    every combination of small and large values.
    """
    variables = sorted(total.free_symbols, key=str)
    function = PreciseExpression("a sum", total)

    def log_value(decades: Iterable[int]) -> float:
        point = {str(x): 2 * 10.0**k for x, k in zip(variables, decades, strict=True)}
        return math.log10(function(point))

    # A variable is small at 2 and large at 2e9. Its exponent is what log10 of the sum gains when it
    # grows tenfold from the corner where all are large, rounded to sixths.
    try:
        corners = {corner: log_value(corner) for corner in product((0, 9), repeat=len(variables))}
        top = corners[(9,) * len(variables)]
        sixths = [round(6 * (log_value(9 + (x == y) for y in variables) - top)) for x in variables]
    except ValueError, TypeError, ZeroDivisionError:  # not positive everywhere
        return None

    # The ratio of the sum to the monomial may vary by two decades over the corners.
    errors = [
        value - sum(k * power / 6 for k, power in zip(corner, sixths, strict=True))
        for corner, value in corners.items()
    ]
    if max(errors) - min(errors) > 2:
        return None
    return sp.Mul(*(x ** sp.Rational(k, 6) for x, k in zip(variables, sixths, strict=True)))


@cache
def order(expression: sp.Expr) -> tuple[sp.Expr, ...]:
    """Return monomials whose sum bounds a rescaled expression, the slowest in T first.

    A denominator that is not a monomial is kept as it is.
    """
    if expression.is_number:
        return (sp.Integer(1),) if expression else ()
    if isinstance(expression, sp.Add | sp.Abs) and not expression.has(*GRADIENT_SCALES):
        if (monomial := _monomial(expression)) is not None:
            return (monomial,)

    # A sum or maximum has the monomials of its terms, and a product has their products.
    if expression.is_Add or isinstance(expression, sp.Max | sp.Abs):
        return _prune(x for term in expression.args for x in order(term))
    if expression.is_Mul:
        return _prune(sp.Mul(*factors) for factors in product(*map(order, expression.args)))

    # Up to constants, (a + b)^p is a^p + b^p for p > 0, and so is min(a, b)^p for p < 0.
    if expression.is_Pow and expression.exp.is_Rational:
        base, power = expression.args
        if power > 0:
            return _prune(sp.powdenest(x**power, force=True) for x in order(base))
        if isinstance(base, sp.Min):
            return _prune(x for term in base.args for x in order(term**power))
        if not base.has(*GRADIENT_SCALES) and (monomial := _monomial(base)) is not None:
            return (monomial**power,)
    return (expression,)


def exponential_term(term: sp.Expr) -> ExponentialTerm:
    """Return the order of a rescaled term a exp(-b T), where a b has that of a monomial."""
    (decay,) = term.atoms(sp.exp)
    return ExponentialTerm(sp.Add(*order(term / decay)), sp.Add(*order(-T / decay.exp)))


def at_unit_scales(terms: Iterable[sp.Expr]) -> tuple[sp.Expr, ...]:
    """Return an order for noise, heterogeneity and gradients of size 1."""
    # Pruning needs variables that are at least 1, so the terms of a printed order go back to them.
    variables = {1 / shown: 1 / x for x, shown in DISPLAY_FORMS.items() if (1 / shown).is_Symbol}
    scales = dict.fromkeys(GRADIENT_SCALES, sp.Integer(1))
    original = {x.xreplace(scales | variables): x.xreplace(scales) for x in terms}
    return tuple(original[x] for x in _prune(original))


def _leading_term(terms: Sequence[sp.Expr]) -> sp.Expr:
    """Return the term that falls most slowly with T, and then with n."""
    return max(terms, key=lambda x: (exponent(x, T), exponent(x, n)))


def steps_factor(rate: Iterable[sp.Expr]) -> sp.Expr:
    """Return the factor c for which the leading term is a power of c / (n T), for noise of order 1.

    For large T, the rate then needs c times as many steps as that of synchronous SGD, whose
    order has the same power of mu.
    """
    leading = _leading_term(at_unit_scales(rate)).subs(symbols.mu, 1)
    return sp.powdenest(leading ** (-1 / exponent(leading, T)), force=True) * n * T


def transient_time(
    rate: Iterable[sp.Expr], lower_limits: Iterable[sp.Expr] = ()
) -> tuple[sp.Expr, ...] | None:
    """Return the order of T from which the speed-up is linear, for noise of order 1.

    From there on the largest term depends on n and T only through n T, so n workers need n times
    fewer steps. It is None if that never happens.
    """
    terms = at_unit_scales(rate)
    leading = _leading_term(terms)
    slowest = exponent(leading, T)
    if exponent(leading, n) != slowest:
        return None

    # A term c T^e falls below the leading c' T^slowest from T = (c / c')^(1 / (slowest - e)) on.
    limits = [
        sp.powdenest((x / leading).subs(T, 1) ** (1 / (slowest - exponent(x, T))), force=True)
        for x in terms
        if exponent(x, T) != slowest
    ]
    return _prune([*limits, *lower_limits]) or (sp.Integer(1),)
