"""Each lower bound beside the exact error on its instance.

The error is f - f* at the workers' mean model. Of its last value and the mean that claims are
about, the smaller counts, at the best of many constant step sizes. Here L = D = 1.
"""

from collections.abc import Callable, Iterator
from itertools import product

import numpy as np
import sympy as sp

from mpiddl.arrays import Array
from mpiddl_extras.claims.lower_bounds import DRIFT, NOISE, START, LowerBound, lower_bounds
from mpiddl_extras.claims.monomials import DISTANCE, p
from theory.rates.orders import sigma, zeta
from theory.symbols import H, L, T, mu, n, tau

Point = dict[sp.Symbol, float]

LEAST_RATIOS = {NOISE: 1 / 8, START: 1 / 256, DRIFT: 1 / 128}  # of the error to the bound
_MIXES_FIRST = sp.Symbol("mixes_first")
_STEP_SIZES = 2.0 ** np.arange(-16, 12, 0.25)
_STRONG_CONVEXITIES = (0, 2**-10, 2**-3)  # 0 stands for convex losses
_HORIZONS = (64, 1024)
_SETTINGS: dict[str, list[Point]] = {
    NOISE: [{sigma: x, n: workers} for x in (2**-10, 1) for workers in (1, 256)],
    START: [{tau: delay} for delay in (0, 1, 16)],
    DRIFT: [
        {zeta: x, H: period, p: gap, _MIXES_FIRST: mixes_first}
        for x in (2**-6, 1)
        for period, gap, mixes_first in (
            (2, 1, False),
            (64, 1, False),
            (1, 1 / 2, False),
            (1, 1 / 32, False),
            (1, 1 / 32, True),
            (8, 1 / 8, False),
        )
    ],
}


def failures(cause: str, change: sp.Expr = sp.S.One) -> list[str]:
    """Return where the error is below a bound times `change`, which a negative control gives."""
    found = []
    for bound, point, error in _errors(cause):
        ratio = error / float((bound.term * change).subs(point))
        if not ratio >= LEAST_RATIOS[cause]:
            found.append(f"the error is only {ratio:.2g} times {bound.term * change} at {point}")
    return found


def _errors(cause: str) -> Iterator[tuple[LowerBound, Point, float]]:
    """Yield the error at each point where a bound of this cause is claimed."""
    for convexity, steps, setting in product(_STRONG_CONVEXITIES, _HORIZONS, _SETTINGS[cause]):
        point = {L: 1, DISTANCE: 1, mu: convexity, T: steps, **setting}
        for bound in lower_bounds(H / p, strongly_convex=convexity > 0):
            if bound.cause == cause and all(x.subs(point) <= 1 for x in bound.where):
                with np.errstate(all="ignore"):  # large steps diverge
                    gaps = _GAPS[cause](point, float(bound.curvature.subs(point)))
                    yield bound, point, _least_error(gaps, convexity)


def _least_error(gaps: Array, convexity: float) -> float:
    """Return the least error, given the gaps (steps, step sizes)."""
    ages = np.arange(len(gaps))[::-1, None]
    weights = np.maximum(1 - _STEP_SIZES * convexity / 2, 0) ** ages
    means = (weights * gaps).sum(axis=0) / weights.sum(axis=0)
    return float(np.nanmin([means, gaps[-1]]))


def _gaps_with_noise(point: Point, curvature: float) -> Array:
    """Return the expected gaps of SGD on a parabola, from its second moments."""
    squares = np.ones((int(point[T]), len(_STEP_SIZES)))
    noise = _STEP_SIZES**2 * point[sigma] ** 2 / point[n]
    for t in range(1, len(squares)):
        squares[t] = (1 - _STEP_SIZES * curvature) ** 2 * squares[t - 1] + noise
    return curvature * squares / 2


def _gaps_from_the_start(point: Point, curvature: float) -> Array:
    """Return the gaps of gradient descent, with any delay, in a steep and a flat direction."""
    curvatures = np.array([[1], [curvature]])
    models = np.full((int(point[T]), 2, len(_STEP_SIZES)), np.sqrt(1 / 2))
    delay = int(point.get(tau, 0))
    for t in range(1, len(models)):
        models[t] = models[t - 1] - _STEP_SIZES * curvatures * models[max(t - 1 - delay, 0)]
    return np.asarray((curvatures * models**2 / 2).sum(axis=1))


def _gaps_with_drift(point: Point, curvature: float) -> Array:
    """Add a third direction, in which two workers start at the optimum and drift apart."""
    slopes = np.array([[1], [-1]]) * point[zeta]
    models = np.zeros((2, len(_STEP_SIZES)))
    means = np.zeros((int(point[T]), len(_STEP_SIZES)))
    for t in range(1, len(means)):
        stepped = models - _STEP_SIZES * (np.maximum(models, models / 2) + slopes)
        sent = models if point[_MIXES_FIRST] else stepped
        share = 0 if t % point[H] else point[p]
        models = stepped + share * (sent.mean(axis=0) - sent)
        means[t] = models.mean(axis=0)
    return np.asarray(
        _gaps_from_the_start(point, curvature) + means * np.maximum(means, means / 2) / 2
    )


_GAPS: dict[str, Callable[[Point, float], Array]] = {
    NOISE: _gaps_with_noise,
    START: _gaps_from_the_start,
    DRIFT: _gaps_with_drift,
}
