"""The value on a run of each quantity that a theorem can bound."""

from collections.abc import Callable

import numpy as np

from theory.common.weighted_mean import weighted_mean
from theory.proof.facts import Scope
from theory.proof.runs import Array, SimulatedRun, dot, next_step, sq_norm
from theory.statement import Measure

AVERAGE = (Scope.AVERAGE, Scope.ROUND_AVERAGE, Scope.ALWAYS)
WEIGHTED_AVERAGE = (Scope.WEIGHTED_AVERAGE, Scope.ALWAYS)
LAST = (Scope.LAST, Scope.ALWAYS)


def _clipped_measure(run: SimulatedRun) -> Array:
    norm = np.sqrt(sq_norm(run.gradient(run.virtual)))
    return np.asarray(np.minimum(norm, run.trial.clip or np.nan) * norm)


def _weighted_measure(run: SimulatedRun) -> Array:
    if run.trajectory.weights is None:
        return run.scalar(np.nan)  # which equals nothing
    return run.scalar(run.pi_t / run.values["pi1"]) * sq_norm(run.gradient(run.corrected))


# For each measure: the steps for which its bound must have been derived, and its value on a run.
MEASURES: dict[Measure, tuple[tuple[Scope, ...], Callable[[SimulatedRun], Array]]] = {
    Measure.GRADSQ: (AVERAGE, lambda r: sq_norm(r.gradient(r.virtual))),
    Measure.GRADSQ_X: (AVERAGE, lambda r: sq_norm(r.gradient(r.x))),
    Measure.GRADSQ_XY: (
        AVERAGE,
        lambda r: sq_norm(r.gradient(r.x)) + sq_norm(r.gradient(r.query)),
    ),
    Measure.GRADSQ_Z: (AVERAGE, _weighted_measure),
    Measure.GRAD1: (AVERAGE, lambda r: dot(r.gradient(r.virtual), np.sign(r.gradient(r.virtual)))),
    Measure.CLIPPED_GRAD: (AVERAGE, _clipped_measure),
    Measure.GAP: (AVERAGE, lambda r: r.gap(r.virtual)),
    Measure.GAP_X: (AVERAGE, lambda r: r.gap(r.x)),
    Measure.WEIGHTED_GAP: (WEIGHTED_AVERAGE, lambda r: r.gap(r.virtual)),
    Measure.LAST_GAP: (LAST, lambda r: r.gap(next_step(r.x))),
    Measure.DIST: (LAST, lambda r: sq_norm(next_step(r.virtual) - r.x_star)),
    Measure.DIST_X: (LAST, lambda r: sq_norm(next_step(r.x) - r.x_star)),
    Measure.CONSENSUS: (LAST, lambda r: np.sqrt(sq_norm(next_step(r.x) - r.initial(r.virtual)))),
    Measure.GROWTH: (LAST, lambda r: r.scalar(r.values["growth"])),
    Measure.GROWTH_X: (LAST, lambda r: r.scalar(r.values["growth"])),
}


def is_average(measure: Measure) -> bool:
    """Return whether the measure averages over the steps, instead of taking the last."""
    scopes, _ = MEASURES[measure]
    return scopes is not LAST


class AllRuns(SimulatedRun):
    """The models of all runs, with a leading axis for the run."""

    @classmethod
    def of(cls, run: SimulatedRun) -> AllRuns:
        """Return all runs of the trajectory that `run` belongs to."""
        return cls(run.trial, run.oracle, run.trajectory, run.values)

    def _recorded(self, name: str, default: Array | None = None) -> Array:
        by_run = getattr(self.trajectory, name)
        return np.asarray(default if by_run is None else by_run)


def errors_of(measure: Measure, run: SimulatedRun, horizon: int) -> Array:
    """Return the measure at T = `horizon` on each seed of the run's trajectory, (S,)."""
    _, value = MEASURES[measure]
    by_step = value(AllRuns.of(run))[..., :horizon, 0, 0]
    if measure is Measure.WEIGHTED_GAP:
        return np.maximum(weighted_mean(by_step, run.values), 0)
    return np.maximum(by_step.mean(axis=-1) if is_average(measure) else by_step[..., -1], 0)


def growth_factors(measure: Measure, run: SimulatedRun) -> Array:
    """Return how the distance from x* grows per step, from the runs' last two quarters, (S,)."""
    runs = AllRuns.of(run)
    models = runs.query if measure is Measure.GROWTH_X else runs.virtual
    squares = sq_norm(models - runs.x_star)[..., 0, 0]
    quarter = run.trial.T // 4
    last = squares[:, -quarter:].max(axis=1)
    before = squares[:, -2 * quarter : -quarter].max(axis=1)
    growth = np.divide(last, before, out=np.zeros_like(last), where=before > 0)
    return np.asarray(growth ** (1 / (2 * quarter)))
