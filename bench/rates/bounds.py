"""Hold the library's errors against the bound of a cell's theorem. Only rank 0 imports this."""

from collections.abc import Iterator, Mapping, Sequence
from itertools import groupby
from math import inf, isnan, nan
from operator import attrgetter
from typing import NamedTuple

import numpy as np

from bench.output.schema import ADDED, NONCONVEX, BoundCurve
from bench.predictions.checks import Check, Status
from bench.rates.bound_runs import BoundMeasurement, BoundRun
from bench.rates.iterates import Iterate, constants_of, error_at
from bench.rates.packed_problem import BOUND_START
from bench.rates.training import Training, algorithm_of_training
from theory.common.choices import NUM_WORKERS
from theory.curves.guarantees import WITH_A_LEAD, WITH_SHARDS, Guarantee, select_theorem
from theory.curves.measures import CurveExperiment
from theory.statement import Assumption, Measure
from theory.symbols import s
from theory.theorem import Theorem

# A bound is on an expectation, and some are attained. The job makes thousands of comparisons.
STANDARD_ERRORS = 5.0
MAX_SAMPLING_ERROR = 0.2  # as a share of the bound, since a run that diverges also scatters widely
# A model that stands still keeps the initial error. One that climbs the nonconvex loss ends on its
# plateau, where the squared gradient is 1/4. Some bound of each cell must exclude both.
SHARE_OF_INITIAL_ERROR = 1 / 2
PLATEAU = 1 / 4


class BoundPoint(NamedTuple):
    """An error of the library beside its bound, at a step size that the theorem admits."""

    run: BoundRun
    steps: int
    step_size: float
    error: float
    standard_error: float
    bound: float

    @property
    def ratio(self) -> float:
        """The error over the bound; infinite if the run has diverged."""
        return inf if isnan(self.error) else self.error / self.bound

    @property
    def exceeds_bound(self) -> bool:
        """Whether the error is above the bound by more than sampling error."""
        allowed = min(MAX_SAMPLING_ERROR, STANDARD_ERRORS * self.standard_error / self.bound)
        return self.ratio > 1 + allowed


class BoundComparison(NamedTuple):
    """How near the library comes to the bound of a cell."""

    check: Check
    nearest: float = nan  # the largest error / bound
    farthest_when_tuned: float = nan  # the least, at the step size with the best bound
    curve: BoundCurve | None = None


def iterate_of(theorem: Theorem) -> Iterate:
    """Return where a theorem of the table takes its error."""
    if theorem.measure is Measure.GRADSQ_Z:
        return Iterate.CORRECTED
    if theorem.measure is Measure.GRADSQ_XY:
        return Iterate.SERVER_AND_READ
    if theorem.measure in (Measure.GRADSQ_X, Measure.GAP_X):
        return Iterate.MODEL
    if Assumption.BOUNDED_STALENESS in theorem.assumes:
        return Iterate.SERVER

    # The others are about the mean model less any pending updates. Compressed gossip has none.
    with_pending = {Assumption.BOUNDED_DELAY, Assumption.GRADIENT_WEIGHTS, Assumption.CONTRACTION}
    has_pending = with_pending & theorem.assumes and Assumption.MIXING not in theorem.assumes
    return Iterate.VIRTUAL if has_pending else Iterate.MODEL


def compare_with_bound(
    theorem: Theorem, losses: str, measured: Mapping[BoundRun, BoundMeasurement]
) -> BoundComparison:
    """Check that no error exceeds the bound, and that the bound excludes a run without progress."""
    if failure := next((one.failure for one in measured.values() if one.failure), ""):
        return BoundComparison(Check(Status.FAILED, failure))
    points = [*bound_points(theorem, losses, measured)]
    if not points:
        return BoundComparison(Check(Status.FAILED, f"{theorem.name} admits no step size"))

    by_horizon = groupby(points, key=attrgetter("run", "steps"))
    tuned = [min(group, key=attrgetter("bound")) for _, group in by_horizon]
    return BoundComparison(
        check=_check(theorem, losses, points),
        nearest=max(point.ratio for point in points),
        farthest_when_tuned=min(point.ratio for point in tuned),
        curve=_curve(theorem, losses, [point for point in tuned if point.run.term == ADDED]),
    )


def bound_points(
    theorem: Theorem, losses: str, measured: Mapping[BoundRun, BoundMeasurement]
) -> Iterator[BoundPoint]:
    """Yield the errors of a cell at all horizons, and all step sizes that its theorem admits."""
    for run, measurement in measured.items():
        if losses not in measurement.errors:
            continue
        training = run.training
        (block,) = (block for block in training.blocks if block.losses == losses)
        constants = _constants_of_algorithm(training) | constants_of(block)

        by_horizon = zip(training.horizons, *measurement.errors[losses], strict=True)
        for steps, errors, standard_errors in by_horizon:
            guarantee = Guarantee(
                theorem=theorem,
                values={**constants, **measurement.constants.get(steps, {})},
                experiment=CurveExperiment(),
                initial_error=_initial_error(theorem, losses),
                updates_per_step=theorem.units.updates_per_step(training.workers),
            )
            by_step_size = zip(block.step_sizes, errors, standard_errors, strict=True)
            for step_size, error, standard_error in by_step_size:
                scaled = step_size * measurement.mean_weight
                if guarantee.admits(scaled, steps):
                    bound = guarantee.bound(scaled, steps)
                    yield BoundPoint(run, steps, step_size, float(error), standard_error, bound)


def _constants_of_algorithm(training: Training) -> dict[str, float]:
    """Return those that need no run. On a graph, the arrival order gives the others."""
    algorithm = algorithm_of_training(training)
    constants = {"n": algorithm.n, "H": algorithm.period, **algorithm.omega_delta()}
    if not algorithm.asynchronous:
        _, specific = select_theorem(algorithm, replicated=False)
        return constants | specific

    constants |= {NUM_WORKERS: algorithm.n, "s": training.lead}
    if training.lag_rounds:
        return constants
    counted = WITH_SHARDS if training.pauses else WITH_A_LEAD  # a read ages during a pause
    return constants | {x.name: float(value.subs(s, training.lead)) for x, value in counted.items()}


def _models_in_error(theorem: Theorem) -> int:
    """Return the number of models whose errors a theorem adds up."""
    return 2 if iterate_of(theorem) is Iterate.SERVER_AND_READ else 1


def _initial_error(theorem: Theorem, losses: str) -> float:
    return _models_in_error(theorem) * float(error_at(losses, np.array(BOUND_START)))


def _check(theorem: Theorem, losses: str, points: Sequence[BoundPoint]) -> Check:
    if above := [point for point in points if point.exceeds_bound]:
        worst = max(above, key=attrgetter("ratio"))
        detail = (
            f"{worst.run.training.variant} has the error {worst.error:.3g} after {worst.steps} "
            f"steps of size {worst.step_size:.3g}, but {theorem.name} allows {worst.bound:.3g}"
        )
        return Check(Status.FAILED, detail)

    limit = SHARE_OF_INITIAL_ERROR * _initial_error(theorem, losses)
    if losses == NONCONVEX:
        limit = min(limit, _models_in_error(theorem) * PLATEAU)
    least = min(point.bound for point in points)
    if not least < limit:
        detail = f"the least bound of {theorem.name} is {least:.3g}, too large to show progress"
        return Check(Status.FAILED, detail)
    return Check(Status.PASSED, "no run exceeds the bound")


def _curve(theorem: Theorem, losses: str, points: Sequence[BoundPoint]) -> BoundCurve | None:
    """Return the points of one run as a record."""
    if not points:
        return None
    run = points[0].run
    return BoundCurve(
        variant=run.training.variant,
        workers=run.training.workers,
        letters=dict(run.letters),
        initial_error=_initial_error(theorem, losses),
        steps=[point.steps for point in points],
        step_sizes=[point.step_size for point in points],
        errors=[point.error for point in points],
        bounds=[point.bound for point in points],
    )
