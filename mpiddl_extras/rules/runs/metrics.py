"""What a comparison measures at a model, and the linear models that only comparisons trace.

Each metric is computed as a *gap*, which is lower for a better model. That of the accuracy is the
share of errors.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import cached_property
from math import inf, isnan, nan
from typing import Any

import numpy as np

from bench.predictions.adapters import linear_kind, linear_model
from mpiddl.arrays import Array
from mpiddl.errors import ConfigurationError
from mpiddl.problems import Problem
from mpiddl.problems.penalty import NonconvexPenalty
from mpiddl.registry import unknown_message
from mpiddl_extras.rules.analysis.task import EVERY_WORKER, Task
from mpiddl_extras.rules.runs.choices import METRICS

ACCURACY_ROUNDING = 1e-12  # so that 95 of 100 rows meet the target 0.95


@dataclass(frozen=True, kw_only=True)
class UnpredictedTask(Task):
    """A linear model with exact gradients or a `nonconvex` penalty. Its optimum may be None."""

    nonconvex: NonconvexPenalty | None = None
    _last: list[Array] = field(default_factory=lambda: [None, None])  # a point and its gradients

    def gradients(self, x: Array, rows: Array, workers: slice = EVERY_WORKER) -> Array:
        """Return the workers' gradients. Exact ones serve both the metric and the next round."""
        point, gradients = self._last
        if self.exact and np.array_equal(x, point):
            return gradients
        gradients = super().gradients(x, rows, workers)
        if self.nonconvex:
            gradients += self.nonconvex.gradient(x)
        self._last[:] = x, gradients
        return gradients


def unpredicted_task(problem: Any) -> UnpredictedTask | None:
    """Return the task of a linear model in float64 with exact gradients or a nonconvex penalty."""
    kind = linear_kind(problem)
    if kind is None or problem.dtype != float:
        return None
    is_exact = problem._batch_size is None
    if isinstance(problem._penalty, NonconvexPenalty):
        model = linear_model(problem, kind, ridge=0.0)
        return UnpredictedTask(model, None, 0.0, exact=is_exact, nonconvex=problem._penalty)
    if not is_exact:
        return None
    model = linear_model(problem, kind, problem._penalty.L)
    f_star = 0.0 if problem.optimum is None else problem.loss(problem.optimum)
    return UnpredictedTask(model, problem.optimum, f_star, exact=True)


class Metric:
    """One of `METRICS` on a problem. Its `task`, if it has one, evaluates many models at once.

    `label` names the quantity. ConfigurationError if the problem does not define it.
    """

    def __init__(self, name: str, problem: Problem, task: Task | None) -> None:
        if name not in METRICS:
            raise ConfigurationError(unknown_message("metric", str(name), METRICS))

        self.name = name
        self._problem = problem
        self._task = task
        self._optimum = getattr(problem, "optimum", None)

        if name == "gap":
            self.label = "loss" if self._optimum is None else "f - f*"
        elif name == "gradient":
            self.label = "|grad f|^2"
            self._require(self._has_full_gradient(), "has no full_gradient")
        elif name == "distance":
            self.label = "|x - x*|^2"
            self._require(self._optimum is not None, "has no known optimum")
        else:
            is_held_out = not isnan(getattr(problem, "test_accuracy", _unknown)(problem.start()))
            self.label = "held-out accuracy" if is_held_out else "training accuracy"
            method = "test_accuracy" if is_held_out else "accuracy"
            self._accuracy: Callable[[Array], float] = getattr(problem, method, _unknown)
            self._require(self._accuracy is not _unknown, "is no classifier")

    def _require(self, holds: bool, cause: str) -> None:
        if not holds:
            raise ConfigurationError(
                f"{self._problem.name} {cause} here, which the metric {self.name} needs: choose "
                "another metric, such as gap"
            )

    def _has_full_gradient(self) -> bool:
        try:
            self._problem.full_gradient(self._problem.start())
        except AttributeError, NotImplementedError:
            return False
        return True

    def gaps(self, models: Array) -> Array:
        """Return the gaps (S,) of `models` (S, d); inf if one has diverged."""
        task = self._task
        if self.name == "distance":
            gaps = np.square(models - self._optimum).sum(axis=-1)
        elif self.name == "gap" and task and task.optimum is not None:
            gaps = task.gaps(models[None])
        elif self.name == "gradient" and task and task.exact:
            gradients = task.gradients(models[None].repeat(task.model.n, axis=0), None)
            gaps = np.square(gradients.mean(axis=0)).sum(axis=-1)
        else:
            gaps = np.array([self._gap(x) if np.isfinite(x).all() else inf for x in models])
        return np.where(np.isfinite(gaps), gaps, inf)

    def _gap(self, x: Array) -> float:
        if self.name == "accuracy":
            return 1 - self._accuracy(x)
        if self.name == "gradient":
            return float(np.square(self._problem.full_gradient(x)).sum())
        return self._problem.loss(x) - self._f_star

    @cached_property
    def _f_star(self) -> float:
        return 0.0 if self._optimum is None else self._problem.loss(self._optimum)

    def gap_of_target(self, target: float) -> float:
        """Return the gap of a target in the metric's own units."""
        if self.name != "accuracy":
            return target
        if target > 1:
            raise ConfigurationError(f"target = {target:g}: give an accuracy up to 1, as in 0.95")
        return 1 - target + ACCURACY_ROUNDING

    def value(self, gaps: Array) -> Array:
        """Return `gaps` in the metric's own units. A model that has diverged has the accuracy 0."""
        if self.name != "accuracy":
            return gaps
        return np.round(np.maximum(1 - np.asarray(gaps), 0), 10)


def _unknown(x: Array) -> float:
    return nan
