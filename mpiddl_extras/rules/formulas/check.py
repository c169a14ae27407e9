"""The check of a formula against runs of the rule, at values that the derivation did not use.

A leading term is exact only as lr -> 0, where runs lose all their digits. So the runs confirm the
moments' equations at an ordinary step size, and their solution in fractions confirms the leading
term at a tiny one. Rate and limit are compared with the runs directly.
"""

import cmath
import math
import random
from collections.abc import Iterator
from functools import partial

import numpy as np
import sympy as sp

from mpiddl_extras.rules.formulas.leading import Terms
from mpiddl_extras.rules.formulas.model import Model
from mpiddl_extras.rules.formulas.moments import Moments
from mpiddl_extras.rules.formulas.runs import Runs
from mpiddl_extras.rules.formulas.stability import is_limit, search_limit
from mpiddl_extras.rules.formulas.symbols import NoFormulaError, Point, h, lr, n, x_star

TINY_STEP = sp.Rational(1, 10**20)
ORDINARY_STEP = 0.3  # of the limit
RATE_STEPS = 1e-3, 1e-4, 1e-5, 1e-6, 1e-7  # of the limit; which is best depends on the rule
TOLERANCE = 1e-3  # relative
ROUNDING = 1e-9  # a run's result below this is zero
CANCELLATION = 1e-5  # and below this, if it is the difference between the model and the optimum
OTHER_WORKERS = 5, 6, 7
OTHER_LENGTHS = 9, 10, 11, 12  # of a loop; longer than those that are interpolated
NEARBY = 0.95, 0.99  # of a value; far enough for a wrong formula to miss the tolerance
POINTS = 24
SMALLER_STEPS = np.array([0.01, 0.3, 0.7])  # shares of a limit at which runs must be stable


def other_points(model: Model, fixed: Point, near: Point | None = None) -> Iterator[Point]:
    """Yield valid values for the symbols that are not `fixed`: any, or a little below `near`."""
    rng = random.Random(0)
    for _ in range(POINTS):
        point = {}
        for symbol, own in (near or model.point).items():
            if near:
                value = own if symbol in model.integers else own * rng.uniform(*NEARBY)
            elif symbol == n:
                value = rng.choice(OTHER_WORKERS)
            elif symbol == model.loop:
                value = rng.choice(OTHER_LENGTHS)
            elif symbol in model.integers:
                value = rng.randrange(1, min(OTHER_WORKERS))
            elif symbol == h:  # in this unit, models and gradients have the same rounding
                value = 3 ** rng.uniform(-1, 1)
            elif symbol in model.spectrum.symbols:
                value = rng.uniform(0.05, 1.95)
            else:
                value = rng.uniform(0.05, 0.95) if 0 <= own < 1 else own * 3 ** rng.uniform(-1, 1)
            point[symbol] = sp.Rational(f"{float(value):.5g}")

        if model.is_valid(point | fixed):
            yield point | fixed


class Check:
    """Compares the formulas of one rule with its runs."""

    def __init__(self, model: Model) -> None:
        self.model = model
        self._exact: dict[tuple[sp.Rational, ...], Moments] = {}
        self._stable_points: dict[
            frozenset[tuple[sp.Symbol, sp.Rational]], tuple[Point, float]
        ] = {}

    def exact(self, point: Point, step: sp.Rational = TINY_STEP) -> Moments:
        """Return the moments' equations at `point`, in fractions."""
        key = step, *point.values()
        if key not in self._exact:
            self._exact[key] = Moments.exact(self.model.round(point), point | {lr: step})
        return self._exact[key]

    def confirms_final_model(self) -> bool:
        """Whether a run ends at the fixed point. A first round can spoil a conserved sum."""
        options = {symbol: self.model.point[symbol] for symbol in self.model.options}
        point, limit = self._stable_point(self.model.fixed | options)
        step = _ordinary_step(limit)
        expected = 1 + self.exact(point, step).final("shrinkage").get(x_star, 0)
        return _close(Runs(self.model, point).final_model(float(step), optimum=1), expected)

    def confirms_search(self) -> bool:
        """Whether the search for the limit as a number agrees with runs."""
        point, limit = self._stable_point(self.model.fixed)
        return self.confirms_limit(sp.Float(limit), point)

    def confirms_limit(self, limit: sp.Expr, point: Point) -> bool:
        """Whether runs at `point` are stable below `limit` and unstable above it."""
        growth = np.vectorize(Runs(self.model, point).growth, otypes=[float])
        return is_limit(growth, limit.xreplace(point), SMALLER_STEPS)

    def confirms(self, quantity: str, terms: Terms, fixed: Point) -> bool:
        """Whether leading terms hold at other values, and at the rule's own."""
        point, limit = self._stable_point(fixed)
        points = point, self.model.point | fixed
        if quantity == "rate":
            (rate,) = terms.values()
            return all(
                self._is_decay(rate, values, limit * float(point[h] / values[h]))
                for values in points
            )

        # At an ordinary step size, the moments' equations must agree with a run.
        step = _ordinary_step(limit)
        exact = self.exact(point, step).final(quantity)
        measured = Runs(self.model, point).final(quantity, float(step))
        for source in {x_star, x_star**2} - exact.keys():  # zero by cancellation, with few digits
            if abs(measured.get(source, 0)) < CANCELLATION:
                measured.pop(source, None)
        if not _agree(exact, measured, ROUNDING):
            return False

        # At a tiny one, the leading terms must agree with the equations.
        return all(map(partial(self._is_leading, quantity, terms), points))

    def _is_leading(self, quantity: str, terms: Terms, point: Point) -> bool:
        values = {source: term.xreplace(point | {lr: TINY_STEP}) for source, term in terms.items()}
        return _agree(values, self.exact(point).final(quantity))

    def _is_decay(self, rate: sp.Expr, point: Point, limit: float) -> bool:
        """Whether runs decay at this rate, at one of the small steps RATE_STEPS."""
        runs = Runs(self.model, point)
        steps = (share * limit for share in RATE_STEPS)
        return any(_close(rate.xreplace(point).subs(lr, step), runs.decay(step)) for step in steps)

    def _stable_point(self, fixed: Point) -> tuple[Point, float]:
        """Return other values at which small steps are stable, and their limit."""
        key = frozenset(fixed.items())
        if key in self._stable_points:
            return self._stable_points[key]
        for near in None, self.model.point:
            for point in other_points(self.model, fixed, near):
                if limit := search_limit(self.model.round(point), point):
                    self._stable_points[key] = point, limit if limit < math.inf else 1.0
                    return self._stable_points[key]
        raise NoFormulaError("the rule is unstable at all other values that were tried")


def _ordinary_step(limit: float) -> sp.Rational:
    return sp.Rational(f"{ORDINARY_STEP * limit:.2g}")


def _agree(first: Terms, second: Terms, rounding: float = 0.0) -> bool:
    return all(_close(first.get(key, 0), second.get(key, 0), rounding) for key in first | second)


def _close(first: sp.Expr, second: sp.Expr, rounding: float = 0.0) -> bool:
    return cmath.isclose(complex(first), complex(second), rel_tol=TOLERANCE, abs_tol=rounding)
