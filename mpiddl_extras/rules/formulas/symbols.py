"""The notation of the formulas. The symbols have no assumptions, so `subs` accepts their names."""

import math
import re
from fractions import Fraction

import sympy as sp

lr, h, n, sigma, zeta, omega, gap, c = sp.symbols("lr h n sigma zeta omega gap c")
x_star, n_groups = sp.symbols("x_star n_groups")  # a rule's conditions explain these
LEVELS = "between", "within"  # groups of workers; suffixes of zeta and c
RESERVED = re.compile(r"lr|h|n|sigma|x_star|(omega|gap)\d?|(zeta|c)(_between|_within)?")

MEANING = {
    lr: "step size",
    h: "curvature",
    n: "workers",
    sigma: "standard deviation of a worker's gradient",
    zeta: "root mean square of the workers' gradients at the optimum",
    omega: "relative variance of the compressor",
    gap: "1 minus an eigenvalue of the mixing matrix",
    c: "covariance of the workers' curvatures and their gradients at the optimum",
}

MAX_DENOMINATOR = 10**6  # of the fraction that a float may stand for
DECIMALS = 12  # of any other float; a and 1 - a then still add up to 1

Point = dict[sp.Symbol, sp.Rational]  # a value for each symbol


class NoFormulaError(Exception):
    """There is no formula; the message says why, in one line."""


def numbered(symbol: sp.Symbol, index: int) -> sp.Symbol:
    """Return the symbol of a rule's first, second, ... graph or compressor: gap, gap2, ..."""
    return sp.Symbol(f"{symbol}{index + 1}") if index else symbol


def listed(point: Point) -> str:
    """Return the values as text."""
    return ", ".join(f"{symbol} = {float(value):.4g}" for symbol, value in point.items())


def rational(value: float) -> sp.Rational:
    """Return the simple fraction that a float stands for, or else its first decimals."""
    fraction = Fraction(value).limit_denominator(MAX_DENOMINATOR)
    if math.isclose(fraction, value, rel_tol=1e-14):
        return sp.Rational(fraction)
    return sp.Rational(f"{value:.{DECIMALS}f}")
