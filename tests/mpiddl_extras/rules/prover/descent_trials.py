"""Runs of a rule on hard nonconvex or convex losses, which test a bound without its mathematics.

A loss is the sum of one function over the coordinates. That function is quadratic between
neighbouring knots, with the extreme curvatures -L, 0 or L, and has the curvature L beyond them. So
Delta, R and zeta can be computed, where for most losses they could only be estimated.
"""

from collections.abc import Iterator

import numpy as np

from mpiddl_extras.rules.prover.descent.theorem import ProvedBound, RoundedBound
from mpiddl_extras.rules.runtime.tracing import Rule
from tests.mpiddl_extras.rules.prover.trials import DIMENSION, PROBLEMS, Oracle, states
from theory.curves.algorithm import Array

KNOTS = np.linspace(-4, 4, 65)
SPACING = KNOTS[1] - KNOTS[0]
MIDDLE = len(KNOTS) // 2  # the knot 0
PARABOLA, RAMP, COMMON, UNEQUAL = range(4)  # the kinds of problems, which take turns


class HardLosses(Oracle):
    """PROBLEMS losses for each worker, whose gradients at 0 differ by about `shift`.

    On a parabola, noise does the most harm. A ramp has a small, constant slope, which a run needs
    long to descend. The others have random curvatures, equal for all workers or not.
    """

    def __init__(self, bound: ProvedBound, sigma: float, shift: float) -> None:
        question = bound.question
        super().__init__(question.n, sigma, question.rule.dimension)
        self.L = float(question.assumptions.L)
        extremes = [0, 1] if question.assumptions.is_convex else [-1, 0, 1]
        kinds = np.arange(PROBLEMS) % 4
        curvatures = self.rng.choice(extremes, (question.n, PROBLEMS, len(KNOTS) - 1))
        curvatures[:, kinds == PARABOLA] = 1
        curvatures[:, kinds == RAMP] = 0
        curvatures[:, kinds == RAMP, MIDDLE - 1 : MIDDLE + 1] = 1
        curvatures[:, kinds == COMMON] = curvatures[0, kinds == COMMON]
        self.slopes = _integral(self.L * curvatures)  # at the knots, (workers, problems, knots)
        shifts = shift * self.rng.normal(size=(question.n, PROBLEMS, 1))
        self.slopes += shifts - shifts.mean(axis=0)  # so 0 is a stationary point of f

        self.mean_slopes = self.slopes.mean(axis=0)
        self.values = _integral((self.mean_slopes[:, 1:] + self.mean_slopes[:, :-1]) / 2)
        distances = np.geomspace(0.1, KNOTS[-1], PROBLEMS)[None, :, None, None]
        self.x0 = distances * self.rng.uniform(0.9, 1, (1, PROBLEMS, 1, DIMENSION))

    def gradients(self, x: Array) -> Array:
        """Return each worker's gradient at x."""
        return self._slope(self.slopes, x)

    def mean_gradient(self, x: Array) -> Array:
        """Return grad f at x (problems, runs, dimension)."""
        return self._slope(self.mean_slopes, x)

    def value(self, x: Array) -> Array:
        """Return f(x) - f(0) for x (problems, runs, dimension), by the trapezoidal rule."""
        knot = _nearest_knot(x)
        slope = (_at(self.mean_slopes, knot) + self.mean_gradient(x)) / 2
        return (_at(self.values, knot) + slope * (x - KNOTS[knot])).sum(axis=-1)

    def constants(self, needs_similar_data: bool) -> dict[str, Array]:
        """Return Delta, R and zeta for each problem. On convex losses, 0 is an optimum."""
        between_knots = self.values.min(axis=1) - self.L * SPACING**2 / 8
        at_ends = self.values[:, [0, -1]] - self.mean_slopes[:, [0, -1]] ** 2 / (2 * self.L)
        lowest = DIMENSION * np.minimum(between_knots, at_ends.min(axis=1))
        if needs_similar_data:  # the variance over the workers is largest at a knot
            variance = DIMENSION * self.slopes.var(axis=0).max(axis=1)
        else:
            variance = self.gradients(self.x0).var(axis=0).sum(axis=(1, 2))
        return {
            "Delta": self.value(self.x0[0])[:, 0] - lowest,
            "R": np.linalg.norm(self.x0[0, :, 0], axis=-1),
            "zeta": np.sqrt(variance),
        }

    def _slope(self, slopes: Array, x: Array) -> Array:
        inside = x.clip(KNOTS[0], KNOTS[-1])
        left = _nearest_knot(inside - SPACING / 2).clip(max=len(KNOTS) - 2)
        share = (inside - KNOTS[left]) / SPACING
        between = (1 - share) * _at(slopes, left) + share * _at(slopes, left + 1)
        return between + self.L * (x - inside)


def _integral(heights: Array) -> Array:
    """Return the integral from 0 to each knot, given the mean heights between the knots."""
    sums = np.cumsum(np.insert(heights * SPACING, 0, 0, axis=-1), axis=-1)
    return sums - sums[..., [MIDDLE]]


def _nearest_knot(x: Array) -> Array:
    return np.rint((x - KNOTS[0]) / SPACING).clip(0, len(KNOTS) - 1).astype(int)


def _at(table: Array, knot: Array) -> Array:
    starts = np.arange(0, table.size, len(KNOTS)).reshape(*table.shape[:-1], 1, 1)
    return table.take(starts + knot)


def measures(
    rule: Rule, bound: ProvedBound, losses: HardLosses, step_size: float, runs: int
) -> Iterator[Array]:
    """Yield what `bound` is about before each round of `rule`, as (problems, runs)."""
    x0 = losses.x0.repeat(runs, axis=2)
    for point in measured_points(rule, bound, losses, x0, step_size):
        if bound.question.assumptions.is_convex:
            yield losses.value(point)
        else:
            yield (losses.mean_gradient(point) ** 2).sum(axis=-1)


def measured_points(
    rule: Rule, bound: RoundedBound, losses: Oracle, x0: Array, step_size: float
) -> Iterator[Array]:
    """Yield the point at which `bound` measures, as (problems, runs, dimension)."""
    z = bound.virtual_iterate()
    algorithm, _ = bound.question.planned(bound.step_size)
    at_rest = {name: float(share) * x0 for name, share in algorithm.resting.items()}

    for state in states(rule, losses, x0, step_size):
        values = at_rest | state  # the first rounds have not yet set every name
        yield sum(
            float(factor) * step_size**power * values[name].mean(axis=0)
            for name, (factor, power) in z.items()
        )
