"""Critical parameter values: how far H, s or the compression ratio can grow for 25% more error.

A `Map` is a grid of worker counts and noise levels. At each `Point`, the error is measured and
predicted for increasing values of one parameter. The critical value is the largest one up to which
the error stays within 1 + `SHARE` times its first value. The value that a bound allows must meet
that limit when measured; an exact prediction must match to one grid step.

H is the number of local steps, s the staleness bound, and sigma2 the gradient variance.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np

from bench.harness.judge import Outcome, Subject, Verdict, equal
from bench.output.series import Line, Series

SHARE = 0.25
SEEDS = 4  # maximum per configuration


@dataclass(frozen=True)
class Point:
    """The measured and predicted errors at one grid point, for all values of the parameter.

    Parameters
    ----------
    n : int
        Number of workers.
    values : tuple of int, (m,)
        The parameter values, increasing.
    errors : array-like (S, m)
        The measured errors, one row per seed; inf where a run diverged.
    bound : sequence of float, (m,)
        The bound, inf where it does not apply.
    exact : sequence of float, (m,), or None
        The exact error, if known.
    """

    n: int
    values: tuple[int, ...]
    errors: Any
    bound: Sequence[float]
    exact: Sequence[float] | None = None

    def costs(self) -> list[Any]:
        """Return each value's error relative to the first value's, with a confidence interval."""
        from theory.empirical.statistics import ratio

        rows = np.asarray(self.errors, dtype=np.float64)
        return [ratio(column, rows[:, 0]) for column in rows.T]

    def critical(self, costs: Sequence[float]) -> int:
        """Return the index of the largest value up to which no cost exceeds 1 + SHARE."""
        above = [index for index, cost in enumerate(costs) if not cost <= 1 + SHARE]
        return min(above, default=len(costs)) - 1

    def predicted(self, errors: Sequence[float]) -> int:
        """Return the index of the critical value for the predicted `errors`."""
        return self.critical([error / errors[0] for error in errors])

    def measured(self) -> tuple[int, int, int]:
        """Return the indices of the measured critical value and of its confidence limits."""
        costs = self.costs()
        value, low, high = (
            self.critical([getattr(cost, part) for cost in costs])
            for part in ("value", "high", "low")
        )
        return value, low, high

    @property
    def promise(self) -> Outcome:
        """Whether the value that the bound allows adds at most `SHARE` to the measured error."""
        cost = self.costs()[self.predicted(self.bound)]
        if cost.high <= 1 + SHARE:
            return Outcome.HOLDS
        return Outcome.FAILS if cost.low > 1 + SHARE else Outcome.UNDECIDED

    @property
    def met(self) -> Outcome:
        """Whether the measured critical value is within one grid step of the exact one."""
        if self.exact is None:
            return Outcome.HOLDS
        predicted, (_, low, high) = self.predicted(self.exact), self.measured()
        if predicted - 1 <= low and high <= predicted + 1:
            return Outcome.HOLDS
        disjoint = high < predicted - 1 or low > predicted + 1
        return Outcome.FAILS if disjoint else Outcome.UNDECIDED


def judged(subject: Subject, points: Sequence[Point], reason: str) -> Verdict:
    """Count the points that match the prediction.

    The verdict fails if any point fails. Otherwise it is undecided if any point is undecided or has
    only one seed, since confidence intervals need at least two.
    """
    outcomes = [(point.promise, point.met) for point in points]
    matches = sum(set(pair) == {Outcome.HOLDS} for pair in outcomes)
    verdict = equal(subject, len(points), [matches], reason)
    if any(Outcome.FAILS in pair for pair in outcomes):
        return verdict
    too_few_seeds = any(len(point.errors) < 2 for point in points)
    conclusive = matches == len(points) and not too_few_seeds
    return replace(verdict, outcome=Outcome.HOLDS if conclusive else Outcome.UNDECIDED)


def lines(points: Sequence[Point], label: str = "") -> list[Line]:
    """Return plot lines of the critical value against n: measured, exact if known, and bound."""
    x = tuple(float(point.n) for point in points)
    value, low, high = (
        tuple(float(point.values[point.measured()[part]]) for point in points) for part in range(3)
    )
    label = f", {label}" if label else ""
    plot_lines = [Line(f"measured{label}", x, value, "measured", low, high)]
    for name, kind, attribute in (("exact", "theory", "exact"), ("bound", "bound", "bound")):
        predictions = [getattr(point, attribute) for point in points]
        if None not in predictions:
            indices = [point.predicted(one) for point, one in zip(points, predictions, strict=True)]
            y = tuple(float(point.values[at]) for point, at in zip(points, indices, strict=True))
            plot_lines.append(Line(f"{name}{label}", x, y, kind))
    return plot_lines


@dataclass(frozen=True)
class Map:
    """A grid of worker counts n and gradient variances sigma2."""

    workers: tuple[int, ...]
    noise: tuple[float, ...]

    @property
    def places(self) -> list[tuple[int, float]]:
        """The n and sigma2 of all points."""
        return [(n, sigma2) for sigma2 in self.noise for n in self.workers]

    def judged(
        self,
        subject: Subject,
        points: Mapping[tuple[str, int, float], Point],
        parameter: str,
        unit: str,
        *,
        log_y: bool = True,
    ) -> Verdict:
        """Check `points`, keyed by (label, n, sigma2), and plot critical values against n.

        `parameter` is the name used in plot titles, and `unit` labels the y-axis.
        """
        all_points = list(points.values())
        costs = [one.costs()[one.predicted(one.bound)].value for one in all_points]
        reason = (
            f"points (of {len(all_points)}) as predicted within one grid value, "
            f"n = {', '.join(map(str, self.workers))}, "
            f"sigma2 = {', '.join(map('{:g}'.format, self.noise))}; largest error ratio "
            f"{max(costs):.2f}, limit {1 + SHARE:g}; {len(all_points[0].errors)} seeds, simulated"
        )
        kinds = dict.fromkeys(kind for kind, _, _ in points)
        plots = [
            Series(
                f"{parameter} for {SHARE:.0%} more error, sigma2 = {sigma2:g}",
                "workers n",
                f"{unit} (capped at {all_points[0].values[-1]})",
                tuple(
                    one
                    for kind in kinds
                    for one in lines([points[kind, n, sigma2] for n in self.workers], kind)
                ),
                log_x=True,
                log_y=log_y,
            )
            for sigma2 in self.noise
        ]
        return judged(subject, all_points, reason).drawn(*plots)
