"""Runs of a rule on losses whose mu is known, which test a bound without its mathematics."""

from collections.abc import Sequence
from itertools import islice
from typing import NamedTuple

import numpy as np

from mpiddl_extras.rules.prover.last_iterate.theorem import LastIterateBound
from tests.mpiddl_extras.rules.prover.descent_trials import measured_points
from tests.mpiddl_extras.rules.prover.trials import DIMENSION, Oracle
from theory.curves.algorithm import Array

WAVY_MU = 0.0219  # the least f'(x)² / (2 f(x)) of the wavy loss, which is near x = 2.2


class Problem(NamedTuple):
    """The mean loss is `curvature` times a sum over the coordinates, and is least at 0.

    A coordinate adds x² / 2 or, if it `is_wavy`, (x² + 3 sin² x) / 8. The second derivative of
    that is between -1/2 and 1, so it is not convex. Each worker's loss adds a linear function.
    With a `spread` it adds a wave instead, which changes its curvature by up to that much.
    """

    curvature: float
    is_wavy: bool = False
    start: float = 0  # of each coordinate
    sigma: float = 0
    zeta: float = 0
    spread: float = 0

    @property
    def mu(self) -> float:
        """The constant of the PL condition and, unless it is wavy, of strong convexity."""
        return self.curvature * (WAVY_MU if self.is_wavy else 1)

    def gap(self, x: Array) -> Array:
        """Return f(x) - f*."""
        values = (x**2 + 3 * np.sin(x) ** 2) / 8 if self.is_wavy else x**2 / 2
        return self.curvature * values.sum(axis=-1)

    def gradient(self, x: Array) -> Array:
        """Return grad f(x)."""
        return self.curvature * ((2 * x + 3 * np.sin(2 * x)) / 8 if self.is_wavy else x)

    def constants(self) -> dict[str, float]:
        """Return the values of a bound's symbols, apart from lr, mu, t and n."""
        x0 = np.full(DIMENSION, self.start)
        of_start = {"R": float(np.linalg.norm(x0)), "Delta": self.gap(x0)}
        return of_start | {"sigma": self.sigma, "zeta": self.zeta}


class Losses(Oracle):
    """Some problems side by side, on an even number of workers.

    `shares_noise` gives all workers the same noise, against the assumptions of every theorem.
    """

    def __init__(
        self, problems: Sequence[Problem], workers: int = 4, shares_noise: bool = False
    ) -> None:
        self.problems = problems
        self._shares_noise = shares_noise
        super().__init__(workers, sigma=self.column("sigma"), rule_dimension=DIMENSION)
        self._curvatures = self.column("curvature")
        signs = np.resize([1, -1], (workers, 1, 1, 1))
        self._slopes = signs * self.column("zeta") / np.sqrt(DIMENSION)

        # Irregular weights, since the compression errors of opposite gradients would cancel.
        weights = np.random.default_rng(0).normal(size=(workers, 1, DIMENSION))
        weights -= weights.mean(axis=0)
        self._weights = weights / np.sqrt((weights**2).sum() / workers)

    def column(self, field: str) -> Array:
        """Return one field of all problems, as (problems, 1, 1)."""
        return np.reshape([getattr(problem, field) for problem in self.problems], (-1, 1, 1))

    def gradients(self, x: Array) -> Array:
        """Return each worker's gradient at x."""
        gradients = self._curvatures * x + self._slopes  # of all plain quadratics at once
        for k, problem in enumerate(self.problems):
            if problem.spread:
                gradients[:, k] = problem.gradient(x[:, k]) + self._waves(problem, x[:, k])
            elif problem.is_wavy:
                gradients[:, k] = problem.gradient(x[:, k]) + self._slopes[:, k]
        return gradients

    def _waves(self, problem: Problem, x: Array) -> Array:
        """Return grad f_i - grad f. At a common x, its mean is 0 and its mean square <= zeta²."""
        amplitudes = problem.zeta * self._weights
        frequency = problem.spread / abs(amplitudes).max()
        return amplitudes * np.sin(frequency * x + np.pi / 4)  # at 0, value and slope are not 0

    def _signs(self, shape: tuple[int, ...]) -> Array:
        return super()._signs(shape[1:] if self._shares_noise else shape)


def errors(bound: LastIterateBound, losses: Losses, lr: float, rounds: int, runs: int) -> Array:
    """Return what `bound` is about after 0 to `rounds` rounds, as (problems, rounds + 1, runs)."""
    x0 = losses.column("start") * np.ones((1, 1, runs, DIMENSION))
    points = measured_points(bound.question.rule, bound, losses, x0, lr)
    z = np.stack(list(islice(points, rounds + 1)), axis=1)

    if bound.question.assumptions.is_convex:
        return (z**2).sum(axis=-1)
    return np.array([problem.gap(z[k]) for k, problem in enumerate(losses.problems)])
