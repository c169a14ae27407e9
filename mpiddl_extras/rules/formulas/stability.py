"""The largest step size at which the second moments stay bounded.

A search finds it as a number. At that step an eigenvalue reaches the unit circle, so a pivot of the
moments' equations vanishes; the closed form is a root of one of its factors.
"""

import math
from collections.abc import Callable, Iterator
from itertools import product
from typing import Any

import numpy as np
import sympy as sp
from scipy.linalg import matrix_balance

from mpiddl_extras.rules.formulas.linear import LinearForm, eliminate
from mpiddl_extras.rules.formulas.model import Model, Round
from mpiddl_extras.rules.formulas.moments import DEVIATION, MEAN, Moment, Moments
from mpiddl_extras.rules.formulas.symbols import Point, h, lr
from theory.curves.algorithm import Array

Recursion = dict[Moment, LinearForm]

STEPS = 2 ** np.arange(-16, 32, 0.5) * 1.01  # times 1 / h; the factor avoids the limits themselves
SECTIONS = 16  # of the interval around the limit, in each refinement
REFINEMENTS = 6
NEUTRAL = 1e-7  # growth per round that is only rounding in the eigenvalue 1 of a conserved sum
# If one conserved sum feeds another, rounding moves their eigenvalue 1 by a root of its size.
BLURRED = 0.05
RANK_TOLERANCE = 1e-11  # relative, of the singular value that shows a conserved sum
MAX_UNKNOWNS = 12  # second moments; with more, the elimination in symbols takes minutes
MARGIN = 1e-3  # a limit is tested at this relative distance on both sides

# An eigenvalue of the expected state reaches 1 or -1, or one of the second moments reaches 1.
BOUNDARIES: list[Callable[[Moments], Recursion]] = [
    lambda moments: _negated(moments, MEAN),
    lambda moments: moments.first_moments(MEAN),
    lambda moments: _negated(moments, DEVIATION),
    lambda moments: moments.first_moments(DEVIATION),
    Moments.second_moments,
]


class _AtEachStep(np.ndarray[Any, Any]):
    """A number for each step size, which the equations can treat as one number."""

    def __bool__(self) -> bool:
        return True

    def __eq__(self, other: object) -> Any:
        return False


@np.errstate(all="ignore")  # large steps overflow
def growth(round_: Round, point: Point, steps: Array) -> Array:
    """Return the spectral radius of a round, less 1, at each step size."""

    def convert(atom: sp.Expr) -> Array:
        if atom == lr:
            return steps.view(_AtEachStep)
        value = atom.xreplace(point)
        if value.has(lr):
            return np.array([float(value.subs(lr, step)) for step in steps]).view(_AtEachStep)
        return float(value)

    moments = Moments(round_, convert, homogeneous=True)
    if round_.is_random:
        rows = moments.second_moments()
    else:
        rows = moments.first_moments(MEAN) | moments.first_moments(DEVIATION)

    matrices = np.zeros((len(steps), len(rows), len(rows)))
    for (row, form), (column, key) in product(enumerate(rows.values()), enumerate(rows)):
        if key in form:
            matrices[:, row, column] = form[key]
    return growth_of(matrices)


def growth_of(matrices: Array) -> Array:
    """Return the spectral radius of each matrix, less 1."""
    result = np.full(len(matrices), math.inf)
    is_finite = np.isfinite(matrices).all(axis=(1, 2))
    result[is_finite] = np.abs(np.linalg.eigvals(matrices[is_finite])).max(axis=1) - 1
    for index in np.flatnonzero((result > NEUTRAL) & (result < BLURRED)):
        result[index] = radius_without_conserved_sums(matrices[index]) - 1
    return result


def radius_without_conserved_sums(matrix: Array, tolerance: float = RANK_TOLERANCE) -> float:
    """Return the spectral radius on the states whose conserved sums are all zero."""
    # Those states are the range of matrix - I. Restrict to it until the rank stops falling.
    change = matrix_balance(matrix)[0] - np.eye(len(matrix))
    while len(change):
        basis, values, _ = np.linalg.svd(change)
        basis = basis[:, values > tolerance * max(1, values[0])]
        if basis.shape == change.shape:
            break
        change = basis.T @ change @ basis
    return float(np.abs(1 + np.linalg.eigvals(change)).max(initial=0))


def search_limit(round_: Round, point: Point) -> float:
    """Return the first unstable step size: 0 if small steps are unstable, and inf if none is."""
    low = 0.0
    steps = STEPS / float(point[h])
    for _ in range(REFINEMENTS + 1):
        unstable = np.flatnonzero(growth(round_, point, steps) > NEUTRAL)
        if not unstable.size:
            return math.inf
        high = steps[unstable[0]]
        low = steps[unstable[0] - 1] if unstable[0] else low
        steps = np.linspace(low, high, SECTIONS + 1)[1:]
    # A growth that creeps past the tolerance was there at all smaller steps.
    is_crossing = growth(round_, point, np.array([1.1 * high]))[0] > 2 * NEUTRAL
    return float(low) if is_crossing else 0.0


def first_stable_step(round_: Round, point: Point) -> float:
    """Return a stable step size above unstable ones, or 0 if there is none."""
    steps = STEPS / float(point[h])
    is_unstable = growth(round_, point, steps) > NEUTRAL
    return float(next(iter(steps[1:][is_unstable[:-1] & ~is_unstable[1:]]), 0))


def is_limit(growth_at: Callable[[Array], Array], limit: sp.Expr, shares: Array) -> bool:
    """Whether the `shares` of `limit` are stable, and so is a step just below it but none above."""
    if not limit.is_positive:
        return False
    *below, above = growth_at(np.r_[shares, 1 - MARGIN, 1 + MARGIN] * float(limit))
    return bool(max(below) <= NEUTRAL < above)


def candidate_limits(model: Model, point: Point) -> Iterator[sp.Expr]:
    """Yield formulas that may be the limit at `point`.

    Those of a short loop of the same parity come first: they are cheap, and often hold for all.
    """
    if model.loop is not None:
        length = 2 + point[model.loop] % 2
        for limit in _closed_forms(model, point | {model.loop: length}):
            yield from (limit * (model.loop / length) ** power for power in (0, 1, -1))
    yield from _closed_forms(model, point)


def _closed_forms(model: Model, point: Point) -> Iterator[sp.Expr]:
    round_ = model.round(point)
    limit = search_limit(round_, point)
    if not 0 < limit < math.inf:
        return
    with_numbers = round_.at(point)
    for boundary in BOUNDARIES:
        # In lr alone, it takes little time to see whether there is a closed form.
        if any(_roots_at(with_numbers, boundary, point, limit)):
            yield from _roots_at(round_.at(model.given(point)), boundary, point, limit)


def _roots_at(
    round_: Round, boundary: Callable[[Moments], Recursion], point: Point, limit: float
) -> Iterator[sp.Expr]:
    """Yield the roots of the boundary's pivots that equal `limit` at `point`."""
    field = round_.field()
    recursion = boundary(Moments(round_, field, homogeneous=True))
    if len(recursion) > MAX_UNKNOWNS and round_.is_random:
        return
    for pivot, row in eliminate(recursion, field.one).items():
        # In the unit 1 / h, most pivots have one symbol less and factor much faster.
        unit = 1 if h in round_.fixed else 1 / h
        numerator = row[pivot].numer.as_expr().xreplace({lr: lr * unit}).as_numer_denom()[0]
        _, polynomial = sp.Poly(numerator, *field.symbols).terms_gcd()
        _, factors = polynomial.factor_list()
        for factor, _ in factors:
            for root in _roots(sp.Poly(factor.as_expr(), lr).all_coeffs()):
                if abs(complex((root * unit).xreplace(point)) / limit - 1) < MARGIN:
                    yield root * unit


def _roots(coefficients: list[sp.Expr]) -> list[sp.Expr]:
    """Return the roots up to degree 2; those of higher degrees are not worth writing down."""
    match coefficients:
        case [linear, constant]:
            return [-constant / linear]
        case [quadratic, linear, constant]:
            # The discriminant's square factors come out of the root.
            content, factors = sp.factor_list(linear**2 - 4 * quadratic * constant)
            outside = sp.prod(base ** (power // 2) for base, power in factors)
            inside = content * sp.prod(base ** (power % 2) for base, power in factors)
            root = outside * sp.sqrt(inside)
            return [(sign * root - linear) / (2 * quadratic) for sign in (1, -1)]
    return []


def _negated(moments: Moments, part: int) -> Recursion:
    return {key: row * -moments.one for key, row in moments.first_moments(part).items()}
