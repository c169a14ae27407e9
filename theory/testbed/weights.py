"""The weights that an asynchronous run gives its gradients, and the constants that describe them.

Number the gradients t = 0, 1, .. so that a model holds only earlier ones. Without compression,
gradient t is taken at y_t = x_0 - gam sum_l a_tl g_l, where gam = lr / n. The coefficients a depend
only on the arrival order. The weight pi_t is the coefficient of g_t in the final mean model.
"""

from dataclasses import dataclass, replace
from functools import cached_property
from math import sqrt
from typing import Any

import numpy as np
from numpy.typing import NDArray

from theory.common import choices
from theory.testbed.base import Floats, Problem

ROUNDING = 1e-12  # a smaller difference of two coefficients, relative to the largest, counts as 0
BISECTIONS = 20  # of log(Cw), which find it to five digits
LARGEST_EXPONENT = 500  # of a power of 2; it avoids an overflow, and still exceeds any Cw
QUADRATURE_POINTS = 24  # exact to rounding for the smooth test problems, near their optima


@dataclass(frozen=True, eq=False)
class GradientWeights:
    """The coefficients of T gradients, and the shares w of the objective sum_i w_i f_i."""

    workers: NDArray[np.int64]  # who computes each gradient, (T,)
    coefficients: Floats  # a, (T, T)
    weights: Floats  # pi, (T,)
    shares: Floats  # (n,)

    @property
    def read_errors(self) -> Floats:
        """The coefficients of the gradients in (y_t - v_t) / gam, (T, T)."""
        return np.tril(self.weights - self.coefficients, -1)

    @cached_property
    def surplus(self) -> Floats:
        """The weight d_ti that worker i has had beyond its share before step t, (T + 1, n)."""
        is_active = np.eye(len(self.shares))[self.workers]
        return self.running_sum(is_active - self.shares)

    @cached_property
    def lead(self) -> Floats:
        """The weight m_ti that worker i has had before step t, less t w_i, (T + 1, n).

        Unlike the `surplus`, it also grows if the weights do not have the mean 1.
        """
        is_active = np.eye(len(self.shares))[self.workers]
        steps = np.arange(len(is_active) + 1)
        lead: Floats = self.running_sum(is_active) - np.outer(steps, self.shares)
        return lead

    def with_unit_mean(self) -> GradientWeights:
        """Return weights with the mean 1. They give the same run at pi1 times the step size."""
        mean = self.weights.mean()
        return replace(self, coefficients=self.coefficients / mean, weights=self.weights / mean)

    def _misplaced_steps(self) -> float:
        """Return Pw Cw: the least x with sum_t pi_t |a_tl - pi_l| 2^((t - l) / x) <= x pi_l.

        It is infinite if a model has a gradient that the final one lacks.
        """
        errors = np.abs(self.read_errors)
        steps, gradients = np.nonzero(errors > ROUNDING * self.weights.max())
        if not steps.size:
            return 0.0
        if self.weights[gradients].min() <= 0:
            return np.inf

        terms = self.weights[steps] * errors[steps, gradients] / self.weights[gradients]
        ages = steps - gradients

        def suffices(x: float) -> bool:
            factors = np.exp2(np.minimum(np.arange(len(errors)) / x, LARGEST_EXPONENT))
            return bool(np.bincount(gradients, terms * factors[ages]).max() <= x)

        # The factors exceed 1, and are at most 2 if x is at least every age.
        low = float(np.bincount(gradients, terms).max())
        high = max(2 * low, float(ages.max()))
        for _ in range(BISECTIONS):
            middle = sqrt(low * high) or high / 2
            low, high = (low, middle) if suffices(middle) else (middle, high)
        return high

    def running_sum(self, vectors: Floats) -> Floats:
        """Return sum_{l<t} pi_l u_l for t = 0 .. T: (..., T, d) -> (..., T + 1, d)."""
        return np.insert(np.cumsum(self.weights[:, None] * vectors, axis=-2), 0, 0, axis=-2)

    def moments(self, steps: int) -> dict[str, float]:
        """Return pi1 and pi2: the mean and the mean square of the first `steps` weights."""
        weights = self.weights[:steps]
        return {"pi1": float(weights.mean()), "pi2": float(np.mean(weights**2))}

    @cached_property
    def constants(self) -> dict[str, float]:
        """The constants by symbol name."""
        n = len(self.shares)
        return {
            choices.NUM_WORKERS: n,
            "T": len(self.weights),
            **self.moments(len(self.weights)),
            "pimax": float(self.weights.max()),
            "Rw": float(np.abs(self.read_errors).sum(axis=1).max() / n),
            "Dw": float(np.abs(self.surplus).sum(axis=1).max() / n),
            "Cw": self._misplaced_steps() / n,
            "Mw": sqrt((self.lead**2 / self.shares).sum(axis=1).max()) / n,
        }


@dataclass(frozen=True)
class WeightedProblem(Problem):
    """A problem with one gradient per step, from the worker whose turn it is.

    Arrays by worker are (..., T, 1, d). With unequal shares, all f_i are shifted by one function,
    so that their weighted sum is still the f of `problem`.
    """

    problem: Problem
    order: GradientWeights

    @classmethod
    def of(cls, problem: Problem, order: GradientWeights) -> WeightedProblem:
        """Return `problem` with the workers and weights of `order`."""
        return cls(1, problem.d, problem.L, problem, order)

    def with_shares(self, shares: Floats) -> WeightedProblem:
        """Return the problem with other shares, which sum to 1."""
        return replace(self, order=replace(self.order, shares=shares))

    @property
    def x0(self) -> Floats:
        """The common initial point, (d,)."""
        return self.problem.x0

    def value(self, v: Floats) -> Floats:
        """Return f(v): (..., d) -> (...)."""
        return self.problem.value(v)

    def gradient(self, v: Floats) -> Floats:
        """Return grad f(v): (..., d) -> (..., d)."""
        return self.problem.gradient(v)

    def all_gradients(self, y: Floats) -> Floats:
        """Return grad f_i(y) of all workers: (..., 1, d) -> (..., n, d)."""
        gradients = self.problem.gradients(y)
        shifted: Floats = gradients - self.order.shares[None] @ gradients + self.gradient(y)
        return shifted

    def above_tangents(self, y: Floats) -> Floats:
        """Return each f_i(y) less its tangent at x*: (..., 1, d) -> (..., n, 1).

        A problem gives the values of f only, so this integrates the gradients from x* to y.
        """
        assert self.optimum is not None
        points, weights = np.polynomial.legendre.leggauss(QUADRATURE_POINTS)
        offset = y - self.optimum
        path = self.optimum + np.multiply.outer((points + 1) / 2, offset)
        mean_gradients = np.tensordot(weights / 2, self.all_gradients(path), 1)
        slopes = mean_gradients - self.all_gradients(self.optimum + np.zeros_like(y))
        return np.asarray((slopes * offset).sum(axis=-1, keepdims=True))

    def gradients(self, y: Floats) -> Floats:
        """Return the exact gradient of each step's worker at that step's point."""
        workers = self.order.workers
        return self.all_gradients(y)[..., np.arange(len(workers)), workers, None, :]

    def correction(self, v: Floats, *, after_step: bool = False) -> Floats:
        """Return sum_i d_ti grad f_i(v_t), with the surplus before or after step t."""
        surplus = self.order.surplus[1:] if after_step else self.order.surplus[:-1]
        correction: Floats = surplus[:, None] @ self.all_gradients(v)
        return correction

    def draws(self, rng: np.random.Generator, steps: int, workers: int) -> NDArray[Any]:
        """Return the additive noise, (steps, workers, d)."""
        return self.problem.draws(rng, steps, workers)

    @property
    def constants(self) -> dict[str, float]:
        """The constants of the problem and of the order; those of the f_i are for equal shares."""
        return self.problem.constants | self.order.constants | {"n": 1}
