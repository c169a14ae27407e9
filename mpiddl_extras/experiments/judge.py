"""Statistical comparison of measurements with theoretical predictions.

Each comparison returns a `Verdict` with one of three decisions:

HOLDS      the confidence interval is narrow and contains the prediction, or lies below the bound
FAILS      the interval excludes the prediction
UNDECIDED  there are too few ranks or seeds, or the interval is too wide

Rates, upper bounds and exact counts have separate tests, and none substitutes for another.
Intervals come from `theory.common.statistics`. Only rank 0 runs these tests.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from math import inf, isfinite, nan
from typing import Any

import numpy as np

from bench.harness.judge import Decision, Relation, Verdict
lazy from theory.common.statistics import COVERAGE, Estimate, ratio, slope


@dataclass(frozen=True)
class Subject:
    """A testable claim and the theorem or formula behind it."""

    claim: str
    theorem: str


def decide(low: float, high: float, lower: float, upper: float) -> Decision:
    """Return whether the interval [low, high] lies in [lower, upper], outside it, or neither."""
    if lower <= low and high <= upper:
        return Decision.HOLDS
    return Decision.FAILS if high < lower or low > upper else Decision.UNDECIDED


def undecided(subject: Subject, reason: str, predicted: float = nan) -> Verdict:
    """Return an UNDECIDED verdict with the given reason."""
    return Verdict(
        subject.claim,
        subject.theorem,
        predicted,
        measured=nan,
        low=nan,
        high=nan,
        decision=Decision.UNDECIDED,
        reason=reason,
    )


MIN_SEEDS = 3  # for a confidence interval
MAX_HALF_WIDTH = 0.25  # largest conclusive half-width of an interval, for an exponent or a ratio


def check_exponent(
    subject: Subject, x: Sequence[float], samples: Any, predicted: float, reason: str
) -> Verdict:
    """Test that `predicted` is the slope of log E[samples] (seeds, m) against log x (m,)."""
    rows = np.asarray(samples, dtype=np.float64)
    if len(rows) < MIN_SEEDS or not (np.isfinite(rows).all() and (rows > 0).all()):
        return undecided(subject, f"{reason}: no slope from {len(rows)} usable seeds", predicted)
    estimate = slope(x, rows, coverage=COVERAGE)
    return _check_interval(subject, predicted, estimate, reason, Relation.SLOPE)


def _check_interval(
    subject: Subject, predicted: float, estimate: Estimate, reason: str, relation: Relation
) -> Verdict:
    inside = estimate.low <= predicted <= estimate.high
    decision = Decision.HOLDS if inside else Decision.FAILS
    if inside and estimate.high - estimate.low > 2 * MAX_HALF_WIDTH:
        decision = Decision.UNDECIDED
        reason = f"{reason}: the interval is too wide"

    return Verdict(
        subject.claim,
        subject.theorem,
        predicted,
        measured=estimate.value,
        low=estimate.low,
        high=estimate.high,
        decision=decision,
        reason=reason,
        relation=relation,
    )


def _check_ratio(
    subject: Subject,
    measured: Any,
    other: Any,
    reason: str,
    limits: tuple[float, float] | None = None,
    min_seeds: int = MIN_SEEDS,
) -> Verdict:
    """Test that E[measured] / E[other] is within `limits` or, without them, equals 1.

    `other` may be one number for all seeds.
    """
    estimate = ratio(measured, other)
    seeds = len(np.atleast_1d(measured))
    if seeds < min_seeds or not (estimate.value >= 0 and isfinite(estimate.value)):
        why = f"the ratio is {estimate.value:.3g}, from {seeds} seeds"
        return undecided(subject, f"{reason}: {why}", 1.0)
    if limits is None:
        return _check_interval(subject, 1.0, estimate, reason, Relation.EQUAL)

    return Verdict(
        subject.claim,
        subject.theorem,
        predicted=1.0,
        measured=estimate.value,
        low=estimate.low,
        high=estimate.high,
        decision=decide(estimate.low, estimate.high, *limits),
        reason=reason,
    )


def check_bound(
    subject: Subject, measured: Any, limit: Any, reason: str = "", *, exact: bool = False
) -> Verdict:
    """Test the upper bound E[measured] / E[limit] <= 1, given one value per seed.

    With `exact`, the run is deterministic, so one seed suffices.
    """
    verdict = _check_ratio(subject, measured, limit, reason, (-inf, 1), 1 if exact else MIN_SEEDS)
    return replace(verdict, relation=Relation.AT_MOST)


def check_attained(subject: Subject, measured: Any, value: Any, reason: str = "") -> Verdict:
    """Test that E[measured] / E[value] = 1, given one value per seed."""
    return _check_ratio(subject, measured, value, reason)


def check_close(
    subject: Subject, measured: Any, other: Any, reason: str, tolerance: float
) -> Verdict:
    """Test that the whole interval of E[measured] / E[other] is within `tolerance` of 1."""
    return _check_ratio(subject, measured, other, reason, (1 - tolerance, 1 + tolerance))


def require_control_fails(verdict: Verdict, control: Verdict) -> Verdict:
    """Return `verdict`, downgraded unless the negative `control` fails."""
    decision = verdict.decision
    if decision is Decision.HOLDS and control.decision is not Decision.FAILS:
        decision = Decision.FAILS if control.decision is Decision.HOLDS else control.decision
    return replace(verdict, decision=decision)


def worst(verdicts: Sequence[Verdict]) -> Verdict:
    """Return the worst verdict: FAILS before UNDECIDED before HOLDS.

    Ties go to the measurement farthest from its prediction or, for bounds, with the least margin.
    """

    def order(verdict: Verdict) -> tuple[int, float]:
        excess = float(np.nan_to_num(verdict.measured - verdict.predicted))
        severity = (Decision.HOLDS, Decision.UNDECIDED, Decision.FAILS).index(verdict.decision)
        return severity, excess if verdict.relation is Relation.AT_MOST else abs(excess)

    return max(verdicts, key=order)


def check_equal(
    subject: Subject,
    predicted: float,
    measured: Sequence[float],
    reason: str,
    tolerance: float = 0.0,
) -> Verdict:
    """Test that every deterministic measurement is within `tolerance` of `predicted`.

    The interval is the range of the measurements. Without measurements the decision is UNDECIDED.
    """
    if not measured:
        return undecided(subject, f"{reason}: nothing was measured", predicted)

    farthest = max(measured, key=lambda number: abs(number - predicted))
    agrees = all(abs(number - predicted) <= tolerance for number in measured)  # NaN fails
    decision = Decision.HOLDS if agrees else Decision.FAILS
    return Verdict(
        subject.claim,
        subject.theorem,
        predicted,
        measured=float(farthest),
        low=min(measured),
        high=max(measured),
        decision=decision,
        reason=reason,
    )
