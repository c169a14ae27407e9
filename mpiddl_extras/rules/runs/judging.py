"""Decide what the evidence on a rule means. Every threshold of a verdict is named here.

Those that decide when a gap has settled are in `mpiddl_extras.rules.analysis.settling`.
"""

from dataclasses import dataclass
from enum import Enum, auto
from math import hypot, inf, isnan, log, log2, nan, sqrt

import numpy as np

from bench.predictions.study import TOLERANCE, TOP_K_TOLERANCE, allowed_error
from mpiddl.arrays import Array
from mpiddl_extras.rules.analysis.settling import FinalGap, Outcome
from mpiddl_extras.rules.runs.analysis import Evidence, Gaps
from mpiddl_extras.rules.runs.checks import REPLAY_TOLERANCE

MAX_SAMPLING_ERROR = 0.2  # relative; runs that vary more confirm nothing
ROUNDING = 2e-12  # of a gap, in the unit of the loss
LIMIT_TOLERANCE = 0.1  # runs of finite length do not notice slow growth
# The noise floor is proportional to n^-exponent. Between these exponents it falls as 1 / n. The
# upper one is wide because fewer workers stray further from the optimum, where f is not quadratic.
LINEAR_EXPONENTS = 0.8, 1.6
EXPONENT_TOLERANCE = 0.2  # within which a measured exponent confirms a predicted one
# A measured exponent must also be this many standard errors from the other answer: from 1, or from
# the 0.5 of 1 / sqrt(n).
EXPONENT_ERRORS = 3
ROOT_EXPONENT = 0.5


@dataclass
class Property:
    """A predicted and a measured value, NaN where unknown, and whether they agree."""

    predicted: float = nan
    measured: float = nan
    confirmed: bool = False

    @property
    def value(self) -> float:
        """The prediction, or the measurement where there is none."""
        return self.measured if isnan(self.predicted) else self.predicted

    @property
    def doubtful(self) -> bool:
        """Whether there is a prediction that the runs do not confirm."""
        return not (self.confirmed or isnan(self.predicted))


class Scaling(Enum):
    """How the noise floor falls with n, compared with 1 / n."""

    SLOWER = auto()
    LINEAR = auto()
    FASTER = auto()


@dataclass
class Judgement:
    """What holds for a rule; None is undecided."""

    properties: dict[str, Property]
    curve_error: float
    curve_confirmed: bool
    never_moves: bool
    is_unstable: bool
    differs_from_replay: bool
    bias: FinalGap  # on these data, by runs if they decide it
    oscillates: bool  # whether that gap comes from steps that do not shrink, not from an offset
    scaling: Scaling | None  # by the formulas if there are any
    scaling_contradicted: bool
    offset_dominates: bool  # whether most of the floor is the gap of the mean model, not noise
    measured_exponent: float

    @property
    def failed(self) -> bool:
        """Whether the command exits with code 1."""
        return self.never_moves or self.is_unstable or self.differs_from_replay


@np.errstate(all="ignore")
def judge(evidence: Evidence) -> Judgement:
    """Compare predictions with measurements, and decide each part of the verdict."""
    tolerance = TOP_K_TOLERANCE if evidence.has_top_k else TOLERANCE
    task = evidence.setting.task
    unit = task.model.loss_unit if task else 1.0
    curve_error = nan
    curve_confirmed = False
    if (predicted := evidence.predicted_gaps) is not None:
        curve_error = float(abs(predicted / evidence.gaps.mean(axis=0) - 1).max())
        curve_confirmed = _agrees(predicted, evidence.gaps, tolerance, unit)

    # The noise is proportional to n^-exponent. A formula is exact, and so overrules the runs.
    exponent, scaling_in_runs = _exponent(evidence.floor, evidence.doubled_floor)
    scaling = scaling_in_runs
    if evidence.formulas.floor_exponent is not None:
        scaling = _scaling(-evidence.formulas.floor_exponent, linear=(1, 1))

    n = evidence.setting.problem.workers
    speedup = Property()
    if n > 1:
        speedup = Property(n**exponent.predicted, n**exponent.measured, exponent.confirmed)

    bias = _most_decisive(evidence.bias)
    return Judgement(
        properties={
            "max_step_size": _limit(evidence),
            "bias": _final_gap(evidence.bias, tolerance, unit),
            "noise_floor": _final_gap(evidence.floor, tolerance, unit),
            "speedup": speedup,
        },
        curve_error=curve_error,
        curve_confirmed=curve_confirmed,
        never_moves=_never_moves(evidence),
        is_unstable=_is_unstable(evidence),
        differs_from_replay=evidence.mpi_error > REPLAY_TOLERANCE,
        bias=bias,
        oscillates=evidence.exceeds_limit and bias.noise > bias.offset_gap,
        scaling=scaling,
        scaling_contradicted=scaling_in_runs not in (None, scaling),
        offset_dominates=evidence.floor.measured.offset_gap > evidence.floor.measured.noise,
        measured_exponent=exponent.measured,
    )


def _agrees(prediction: Array, gaps: Array, tolerance: float, unit: float) -> bool:
    """Return whether the mean of `gaps` (runs, ...) is precise, and near the prediction."""
    allowed = allowed_error(gaps, tolerance, unit)
    precise = allowed <= (tolerance + MAX_SAMPLING_ERROR) * prediction + ROUNDING * unit
    return bool(np.all(precise & (abs(prediction - gaps.mean(axis=0)) <= allowed)))


def _final_gap(gaps: Gaps, tolerance: float, unit: float) -> Property:
    predicted = gaps.predicted.value
    measured = gaps.measured.value
    if gaps.measured.outcome is Outcome.SETTLED:
        return Property(
            predicted, measured, _agrees(predicted, gaps.measured.samples, tolerance, unit)
        )
    return Property(predicted, measured, predicted == measured)


def _most_decisive(gaps: Gaps) -> FinalGap:
    undecided = {Outcome.NEGLIGIBLE: 1, Outcome.UNSETTLED: 2}
    return min(gaps.measured, gaps.predicted, key=lambda gap: undecided.get(gap.outcome, 0))


def _limit(evidence: Evidence) -> Property:
    predicted = evidence.predicted_limit
    measured = evidence.measured_limit
    if predicted == 0 and measured < evidence.setting.step_size:
        measured = 0.0  # growth at tiny step sizes is too slow for runs to show
    if measured == 0 and not evidence.is_stationary:
        measured = nan  # as with signs or Adam, whose steps do not shrink near the optimum
    is_near = abs(predicted - measured) <= LIMIT_TOLERANCE * measured < inf
    return Property(predicted, measured, is_near or predicted == measured)


def _never_moves(evidence: Evidence) -> bool:
    losses = evidence.training.curve["loss"]
    return bool(np.ptp(losses) == 0 and (evidence.gaps is None or np.ptp(evidence.gaps) == 0))


def _is_unstable(evidence: Evidence) -> bool:
    """Judge a rule by where it ends, unless it is linear, has equal rounds and settles."""
    losses = evidence.training.curve["loss"]
    floor = evidence.floor.measured
    task = evidence.setting.task
    if floor.outcome is Outcome.DIVERGED or not np.isfinite(losses[-1]):
        return True
    if evidence.is_stationary and not isnan(evidence.measured_limit):
        if evidence.exceeds_limit or floor.outcome is not Outcome.UNSETTLED:
            return evidence.exceeds_limit
    if task is None or isnan(floor.samples.mean()):
        return bool(losses[-1] > losses[0])
    return bool(floor.samples.mean() > losses[0] - task.f_star)


def _scaling(exponent: float, linear: tuple[float, float] = LINEAR_EXPONENTS) -> Scaling:
    if linear[0] <= exponent <= linear[1]:
        return Scaling.LINEAR
    return Scaling.SLOWER if exponent < 1 else Scaling.FASTER


def _exponent(floor: Gaps, doubled: Gaps) -> tuple[Property, Scaling | None]:
    """Return the exponent with which the noise falls from n to 2 n workers, and what it shows."""

    def between(few: FinalGap, many: FinalGap) -> float:
        return log2(few.noise / many.noise) if few.noise > 0 and many.noise > 0 else nan

    def relative_error(gap: FinalGap) -> float:
        return float(gap.samples.std(ddof=1) / sqrt(gap.samples.size) / gap.noise)

    predicted = between(floor.predicted, doubled.predicted)
    measured = between(floor.measured, doubled.measured)
    # The standard error of log2(a / b) is sqrt((da / a)² + (db / b)²) / ln 2.
    error = hypot(relative_error(floor.measured), relative_error(doubled.measured)) / log(2)

    exponent = Property(predicted, measured, abs(predicted - measured) <= EXPONENT_TOLERANCE)
    if exponent.confirmed:
        return exponent, _scaling(predicted)

    scaling = _scaling(measured)
    other_answer = ROOT_EXPONENT if scaling is Scaling.LINEAR else 1
    return exponent, scaling if abs(measured - other_answer) > EXPONENT_ERRORS * error else None
