"""Statistical comparison of measurements with theoretical predictions.

Each comparison returns a `Verdict` with one of three outcomes:

HOLDS      the confidence interval is narrow and contains the prediction, or lies below the bound
FAILS      the interval excludes the prediction
UNDECIDED  there are too few ranks or seeds, or the interval is too wide

Rates, upper bounds and exact counts have separate tests, and none substitutes for another.
Intervals come from `theory.empirical.statistics`. Only rank 0 runs these tests.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass, replace
from enum import Enum
from math import isfinite, isnan, nan
from typing import TYPE_CHECKING, Any

import numpy as np

if TYPE_CHECKING:
    from bench.output.schema import Series


class Outcome(Enum):
    """The result of testing a claim."""

    HOLDS = "HOLDS"
    FAILS = "FAILS"
    UNDECIDED = "UNDECIDED"


class Relation(Enum):
    """The predicted relation between the measurement and the theoretical value."""

    EQUAL = "="
    AT_MOST = "<="
    SLOPE = "slope"


@dataclass(frozen=True)
class Subject:
    """A testable claim and the theorem or formula behind it."""

    claim: str
    theorem: str


@dataclass(frozen=True)
class Verdict:
    """A tested claim: prediction, measurement, interval [low, high], outcome and reason.

    `relation` specifies how measurement and prediction are compared, `series` holds the data to
    plot, and `name` is the claim's registry name.
    """

    claim: str
    theorem: str
    predicted: float
    measured: float
    low: float
    high: float
    outcome: Outcome
    reason: str
    relation: Relation = Relation.EQUAL
    series: tuple[Series, ...] = ()
    name: str = ""

    def as_dict(self) -> dict[str, Any]:
        """Return the fields by name, ready for JSON."""
        from bench.output.schema import VerdictRecord  # rank 0 only

        labels: dict[str, Any] = {"outcome": self.outcome.value, "relation": self.relation.value}
        return asdict(VerdictRecord(**vars(self) | labels))

    def drawn(self, *series: Series) -> Verdict:
        """Return a copy with `series` attached for plotting."""
        return replace(self, series=series)


def written(verdict: Verdict, number: Callable[[float], str]) -> str:
    """Return the prediction as it is printed: ``1,024``, ``<= 1``, ``slope -0.5``."""
    text = number(verdict.predicted)
    if verdict.relation is Relation.EQUAL or isnan(verdict.predicted):
        return text
    return f"{verdict.relation.value} {text}"


def undecided(subject: Subject, reason: str, predicted: float = nan) -> Verdict:
    """Return an UNDECIDED verdict with the given reason."""
    return Verdict(
        subject.claim, subject.theorem, predicted, nan, nan, nan, Outcome.UNDECIDED, reason
    )


FEWEST = 3  # minimum number of seeds for a confidence interval
WIDEST = 0.25  # largest conclusive half-width of an interval, for an exponent or a ratio


def exponent(
    subject: Subject, x: Sequence[float], samples: Any, predicted: float, reason: str
) -> Verdict:
    """Test that `predicted` is the slope of log E[samples] against log x.

    Parameters
    ----------
    subject : Subject
        The claim under test.
    x : sequence of float, (m,)
        Abscissae, positive.
    samples : array-like (S, m)
        One row per seed.
    predicted : float
        The exponent.
    reason : str
        Description of the measurement.
    """
    from theory.empirical.statistics import COVERAGE, slope

    rows = np.asarray(samples, dtype=np.float64)
    if len(rows) < FEWEST or not (np.isfinite(rows).all() and (rows > 0).all()):
        return undecided(subject, f"{reason}: no slope from {len(rows)} usable seeds", predicted)
    estimate = slope(x, rows, coverage=COVERAGE)
    return _inside(subject, predicted, estimate, reason, Relation.SLOPE)


def _inside(
    subject: Subject, predicted: float, estimate: Any, reason: str, relation: Relation
) -> Verdict:
    """Test that the interval of `estimate` contains the prediction and is narrow enough."""
    inside = estimate.low <= predicted <= estimate.high
    outcome = Outcome.HOLDS if inside else Outcome.FAILS
    if inside and estimate.high - estimate.low > 2 * WIDEST:
        outcome, reason = Outcome.UNDECIDED, f"{reason}: the interval is too wide"
    numbers = predicted, estimate.value, estimate.low, estimate.high
    return Verdict(subject.claim, subject.theorem, *numbers, outcome, reason, relation)


def _ratio(subject: Subject, measured: Any, other: Any, reason: str, fewest: int = FEWEST) -> Any:
    """Return an estimate of E[measured] / E[other], or an UNDECIDED verdict if there is none."""
    from theory.empirical.statistics import ratio

    estimate, seeds = ratio(measured, other), len(np.atleast_1d(measured))
    if seeds < fewest or not (estimate.value >= 0 and isfinite(estimate.value)):
        why = f"the ratio is {estimate.value:.3g}, from {seeds} seeds"
        return undecided(subject, f"{reason}: {why}", 1.0)
    return estimate


def bound(
    subject: Subject, measured: Any, limit: Any, reason: str, *, exact: bool = False
) -> Verdict:
    """Test the upper bound E[measured] / E[limit] <= 1.

    Parameters
    ----------
    subject : Subject
        The claim under test.
    measured, limit : array-like (S,)
        The quantity and its bound, one per seed.
    reason : str
        Description of the measurement.
    exact : bool
        Whether the run is deterministic, so that one seed suffices.
    """
    estimate = _ratio(subject, measured, limit, reason, 1 if exact else FEWEST)
    if isinstance(estimate, Verdict):
        return replace(estimate, relation=Relation.AT_MOST)
    outcome = Outcome.UNDECIDED
    if estimate.high <= 1:
        outcome = Outcome.HOLDS
    elif estimate.low > 1:
        outcome = Outcome.FAILS
    numbers = 1.0, estimate.value, estimate.low, estimate.high
    return Verdict(subject.claim, subject.theorem, *numbers, outcome, reason, Relation.AT_MOST)


def attained(subject: Subject, measured: Any, value: Any, reason: str) -> Verdict:
    """Test that E[measured] / E[value] = 1. Both have shape (S,), as in `bound`."""
    estimate = _ratio(subject, measured, value, reason)
    if isinstance(estimate, Verdict):
        return estimate
    return _inside(subject, 1.0, estimate, reason, Relation.EQUAL)


def alike(subject: Subject, measured: Any, other: Any, reason: str, tolerance: float) -> Verdict:
    """Test that the whole interval of E[measured] / E[other] is within `tolerance` of 1."""
    estimate = _ratio(subject, measured, other, reason)
    if isinstance(estimate, Verdict):
        return estimate
    low, high = 1 - tolerance, 1 + tolerance
    outcome = Outcome.UNDECIDED
    if low <= estimate.low and estimate.high <= high:
        outcome = Outcome.HOLDS
    elif estimate.high < low or estimate.low > high:
        outcome = Outcome.FAILS
    numbers = 1.0, estimate.value, estimate.low, estimate.high
    return Verdict(subject.claim, subject.theorem, *numbers, outcome, reason)


def told_apart(kept: Verdict, broken: Verdict) -> Verdict:
    """Return the verdict `kept`, downgraded unless its negative control `broken` fails."""
    outcome = kept.outcome
    if outcome is Outcome.HOLDS and broken.outcome is not Outcome.FAILS:
        outcome = Outcome.FAILS if broken.outcome is Outcome.HOLDS else broken.outcome
    return replace(kept, outcome=outcome)


def worst(verdicts: Sequence[Verdict]) -> Verdict:
    """Return the worst verdict: FAILS before UNDECIDED before HOLDS.

    Ties go to the measurement farthest from its prediction or, for bounds, with the least margin.
    """

    def order(verdict: Verdict) -> tuple[int, float]:
        excess = float(np.nan_to_num(verdict.measured - verdict.predicted))
        severity = (Outcome.HOLDS, Outcome.UNDECIDED, Outcome.FAILS).index(verdict.outcome)
        return severity, excess if verdict.relation is Relation.AT_MOST else abs(excess)

    return max(verdicts, key=order)


def equal(
    subject: Subject,
    predicted: float,
    measured: Sequence[float],
    reason: str,
    tolerance: float = 0.0,
) -> Verdict:
    """Test that every deterministic measurement is within `tolerance` of `predicted`.

    The interval is the range of the measurements. Without measurements the outcome is UNDECIDED.
    """
    if not measured:
        return undecided(subject, f"{reason}: nothing was measured", predicted)
    low, high = min(measured), max(measured)
    worst = max(measured, key=lambda number: abs(number - predicted))
    agrees = all(abs(number - predicted) <= tolerance for number in measured)  # NaN fails
    outcome = Outcome.HOLDS if agrees else Outcome.FAILS
    return Verdict(
        subject.claim, subject.theorem, predicted, float(worst), low, high, outcome, reason
    )
