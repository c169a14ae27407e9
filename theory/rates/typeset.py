"""Orders in LaTeX, as a paper prints them: one displayed fraction for each term."""

from collections.abc import Mapping

import sympy as sp

from theory.rates.orders import at_unit_scales, exponent
from theory.rates.table import RateResult
from theory.symbols import T

# The factors of a product come in this order, after any that are not listed.
LETTERS = {
    "H": "H",
    "q": "q",
    "tau": r"\tau",
    "s": "s",
    "delta": r"\delta",
    "deltaS": r"\delta_S",
    "p": "p",
    "mu": r"\mu",
    "n": "n",
    "T": "T",
}


def _product(powers: Mapping[str, sp.Rational]) -> str:
    factors = []
    for name in [*sorted(powers.keys() - LETTERS, key=str.lower), *LETTERS]:
        letter = LETTERS.get(name, name)
        power = powers.get(name, 0)
        if power == sp.S.Half:
            factors.append(rf"\sqrt{{{letter}}}")
        elif power:
            factors.append(letter if power == 1 else f"{letter}^{{{power}}}")
    return " ".join(factors) or "1"


def _sides(monomial: sp.Expr) -> tuple[str, str]:
    """Return the numerator and the denominator."""
    powers = {x.name: exponent(monomial, x) for x in monomial.free_symbols}
    above = {name: power for name, power in powers.items() if power > 0}
    below = {name: -power for name, power in powers.items() if power < 0}
    return _product(above), _product(below)


def _fraction(monomial: sp.Expr) -> str:
    above, below = _sides(monomial)
    return above if below == "1" else rf"\dfrac{{{above}}}{{{below}}}"


def _power_of_T(monomial: sp.Expr) -> str:
    """Format a term, with a fractional power of T outside the whole fraction."""
    power = -exponent(monomial, T)
    if power.is_Integer:
        return _fraction(monomial)

    base = sp.powdenest(monomial ** (1 / power), force=True)
    above, below = _sides(base)
    if power != sp.S.Half:
        return rf"\left({_fraction(base)}\right)^{{{power}}}"
    return rf"\dfrac{{1}}{{\sqrt{{{below}}}}}" if above == "1" else rf"\sqrt{{{_fraction(base)}}}"


def _exponential(factor: sp.Expr, steps: sp.Expr) -> str:
    above, below = _sides(T / steps)
    if " " in below:
        below = f"({below})"
    speed = above if below == "1" else f"{above} / {below}"
    decay = rf"e^{{-\Theta({speed})}}"
    return decay if factor == 1 else f"{_fraction(factor)} {decay}"


def latex_terms(result: RateResult) -> list[str]:
    """Return the terms of a tuned rate, for noise and gradients of size 1."""
    terms = [_power_of_T(term) for term in at_unit_scales(result.rate)]
    decays = result.exponential.parts if result.exponential else []
    return terms + [_exponential(*decay) for decay in decays]
