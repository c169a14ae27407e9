"""The weights that an asynchronous run gives its gradients, and the constants of async-weighted.

Number the gradients t = 0, 1, .. so that a model holds only earlier ones. Without compression,
gradient t is taken at y_t = x_0 - gam sum_l a_tl g_l, where gam = lr / n. The coefficients a depend
only on the arrival order. The weight pi_t is the coefficient of g_t in the final mean model.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any

import numpy as np
from numpy.typing import NDArray

from theory.common import choices
from theory.testbed.base import Floats, Problem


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

    def running_sum(self, vectors: Floats) -> Floats:
        """Return sum_{l<t} pi_l u_l for t = 0 .. T: (..., T, d) -> (..., T + 1, d)."""
        return np.insert(np.cumsum(self.weights[:, None] * vectors, axis=-2), 0, 0, axis=-2)

    @cached_property
    def constants(self) -> dict[str, float]:
        """The constants by symbol name."""
        n = len(self.shares)
        return {
            choices.NUM_WORKERS: n,
            "T": len(self.weights),
            "pi1": float(self.weights.mean()),
            "pi2": float(np.mean(self.weights**2)),
            "pimax": float(self.weights.max()),
            "Rw": float(np.abs(self.read_errors).sum(axis=1).max() / n),
            "Dw": float(np.abs(self.surplus).sum(axis=1).max() / n),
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
        return gradients - self.order.shares[None] @ gradients + self.gradient(y)

    def gradients(self, y: Floats) -> Floats:
        """Return the exact gradient of each step's worker at that step's point."""
        workers = self.order.workers
        return self.all_gradients(y)[..., np.arange(len(workers)), workers, None, :]

    def correction(self, v: Floats, *, after_step: bool = False) -> Floats:
        """Return sum_i d_ti grad f_i(v_t), with the surplus before or after step t."""
        surplus = self.order.surplus[1:] if after_step else self.order.surplus[:-1]
        return surplus[:, None] @ self.all_gradients(v)

    def draws(self, rng: np.random.Generator, steps: int, workers: int) -> NDArray[Any]:
        """Return the additive noise, (steps, workers, d)."""
        return self.problem.draws(rng, steps, workers)

    @property
    def constants(self) -> dict[str, float]:
        """The constants of the problem and of the order; those of the f_i are for equal shares."""
        return self.problem.constants | self.order.constants | {"n": 1}
