"""Critical parameter values: how far H, s or the compression ratio can grow for 25% more error.

At each point of a grid of worker counts and noise levels, the error is measured and predicted
for increasing values of one parameter. The critical value is the largest one up to which the error
stays within 1 + `EXTRA_ERROR` times its first value. The value that a bound allows must meet that
limit when measured; an exact prediction must match to one grid step.

H is the number of local steps, s the staleness bound, and sigma2 the gradient variance.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from math import inf
from typing import Any

import numpy as np

from bench.harness.judge import Decision, Verdict
from bench.output.series import LineData, Plot
from mpiddl_extras.experiments.judge import Subject, check_equal, decide
lazy from theory.common.statistics import ratio

EXTRA_ERROR = 0.25
MAX_SEEDS = 4  # maximum per configuration


@dataclass(frozen=True)
class GridPoint:
    """The measured and predicted errors with n workers, for all values of the parameter."""

    n: int
    values: tuple[int, ...]  # (m,), increasing
    errors: Any  # (seeds, m); inf where a run diverged
    bound: Sequence[float]  # (m,); inf where it does not apply
    exact: Sequence[float] | None = None  # (m,), if known

    def error_ratios(self) -> list[Any]:
        """Return each value's error relative to the first value's, with a confidence interval."""
        rows = np.asarray(self.errors, dtype=np.float64)
        return [ratio(column, rows[:, 0]) for column in rows.T]

    def critical_index(self, ratios: Sequence[float]) -> int:
        """Return the index of the largest value up to which no ratio exceeds 1 + EXTRA_ERROR."""
        above = [index for index, increase in enumerate(ratios) if not increase <= 1 + EXTRA_ERROR]
        return min(above, default=len(ratios)) - 1

    def predicted_index(self, errors: Sequence[float]) -> int:
        """Return the index of the critical value for the predicted `errors`."""
        return self.critical_index([error / errors[0] for error in errors])

    def measured_indices(self) -> tuple[int, int, int]:
        """Return the indices of the measured critical value and of its confidence limits."""
        ratios = self.error_ratios()
        value = self.critical_index([ratio.value for ratio in ratios])
        # The larger the errors are, the smaller is the critical value.
        low = self.critical_index([ratio.high for ratio in ratios])
        high = self.critical_index([ratio.low for ratio in ratios])
        return value, low, high

    @property
    def bound_decision(self) -> Decision:
        """Whether the value that the bound allows adds at most `EXTRA_ERROR` when measured."""
        increase = self.error_ratios()[self.predicted_index(self.bound)]
        return decide(increase.low, increase.high, -inf, 1 + EXTRA_ERROR)

    @property
    def exact_decision(self) -> Decision:
        """Whether the measured critical value is within one grid step of the exact one."""
        if self.exact is None:
            return Decision.HOLDS
        predicted = self.predicted_index(self.exact)
        _, low, high = self.measured_indices()
        return decide(low, high, predicted - 1, predicted + 1)


def judge_points(subject: Subject, points: Sequence[GridPoint], reason: str) -> Verdict:
    """Count the points that match the prediction.

    The verdict fails if any point fails. Otherwise it is undecided if any point is undecided or has
    only one seed, since confidence intervals need at least two.
    """
    decisions = [(point.bound_decision, point.exact_decision) for point in points]
    matches = sum(set(pair) == {Decision.HOLDS} for pair in decisions)
    verdict = check_equal(subject, len(points), [matches], reason)
    if any(Decision.FAILS in pair for pair in decisions):
        return verdict
    too_few_seeds = any(len(point.errors) < 2 for point in points)
    conclusive = matches == len(points) and not too_few_seeds
    return replace(verdict, decision=Decision.HOLDS if conclusive else Decision.UNDECIDED)


def plot_critical(points: Sequence[GridPoint], label: str = "") -> list[LineData]:
    """Return plot lines of the critical value against n: measured, exact if known, and bound."""
    x = tuple(float(point.n) for point in points)
    measured = []  # each point's critical value and its confidence limits
    for point in points:
        measured.append([float(point.values[index]) for index in point.measured_indices()])
    value, low, high = (tuple(row[part] for row in measured) for part in range(3))

    label = f", {label}" if label else ""
    plot_lines = [LineData(f"measured{label}", x, value, "measured", low, high)]
    for name, kind in (("exact", "theory"), ("bound", "bound")):
        predictions = [getattr(point, name) for point in points]
        if None not in predictions:
            indices = map(GridPoint.predicted_index, points, predictions)
            y = tuple(float(point.values[at]) for point, at in zip(points, indices, strict=True))
            plot_lines.append(LineData(f"{name}{label}", x, y, kind))
    return plot_lines


@dataclass(frozen=True)
class WorkerNoiseGrid:
    """A grid of worker counts n and gradient variances sigma2."""

    workers: tuple[int, ...]
    noise: tuple[float, ...]

    @property
    def points(self) -> list[tuple[int, float]]:
        """The n and sigma2 of all points."""
        return [(n, sigma2) for sigma2 in self.noise for n in self.workers]

    def judge(
        self,
        subject: Subject,
        points: Mapping[tuple[str, int, float], GridPoint],
        parameter: str,
        unit: str,
        *,
        log_y: bool = True,
    ) -> Verdict:
        """Check `points`, keyed by (label, n, sigma2), and plot critical values against n.

        `parameter` is the name used in plot titles, and `unit` labels the y-axis.
        """
        all_points = list(points.values())
        ratios = []  # measured at the value that the bound allows
        for point in all_points:
            allowed = point.predicted_index(point.bound)
            ratios.append(point.error_ratios()[allowed].value)
        reason = (
            f"points (of {len(all_points)}) as predicted within one grid value, "
            f"n = {', '.join(map(str, self.workers))}, "
            f"sigma2 = {', '.join(map('{:g}'.format, self.noise))}; largest error ratio "
            f"{max(ratios):.2f}, limit {1 + EXTRA_ERROR:g}; "
            f"{len(all_points[0].errors)} seeds, simulated"
        )

        labels = dict.fromkeys(label for label, _, _ in points)
        plots = []
        y_label = f"{unit} (capped at {all_points[0].values[-1]})"
        for sigma2 in self.noise:
            lines: list[LineData] = []
            for label in labels:
                lines += plot_critical([points[label, n, sigma2] for n in self.workers], label)
            title = f"{parameter} for {EXTRA_ERROR:.0%} more error, sigma2 = {sigma2:g}"
            plots.append(Plot(title, "workers n", y_label, tuple(lines), log_x=True, log_y=log_y))
        return judge_points(subject, all_points, reason).with_plots(*plots)
