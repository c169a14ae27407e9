"""Turn the rounds of a rule's runs into curves: when a model is scored, and what it has cost.

The score is that of the workers' mean model, and a rule pays for forming it. If the workers end a
round with different models, that round costs at least one dense average, which a run that stopped
there would need in its place.

A score waits until the workers synchronize, so a period costs the same however it is written and
whatever else is sent within it. Until a run shows such a period, any exchange of arrays is scored.

Workers synchronize if they gossip a whole vector, or hold one model after an exchange. So an unused
message can bring a score forward in two ways: as a whole vector in `mix`, and as an array in a rule
that never synchronizes. A score's resolution is 1 % of the steps, or 6 % on a network. With exact
gradients it is one step, up to step 5,000.
"""

from collections.abc import Iterator, Sequence
from functools import lru_cache
from itertools import chain
from math import ceil, inf, log
from typing import NamedTuple

import numpy as np

from mpiddl.arrays import Array
from mpiddl_extras.rules.runs.choices import COST_UNITS
from mpiddl_extras.rules.runs.setting import Setting
from mpiddl_extras.rules.runs.training import MAX_ROUNDS_PER_STEP
from mpiddl_extras.rules.runtime.execution import is_one_model
from mpiddl_extras.rules.runtime.traffic import Traffic

SPACING = 1.01  # the ratio of the steps at two scores
NETWORK_SPACING = 1.06  # there a score costs as much as many steps
FULL_BATCH_SPACING = 1.0002  # there it costs one step, so each of the first 5,000 is scored
ROUNDING_ERRORS = 16  # in units of the last place, by which equal models may differ
SUDDEN_AGREEMENT = 64  # models that were this many times further apart did not merely converge
STOP_MARGIN = 1.5  # by which one run's traffic may exceed a limit on the mean of all
COLUMNS = (*COST_UNITS, "gaps")


class RoundEnd(NamedTuple):
    """The end of a round in S runs."""

    gradients: Array  # so far, (S,)
    traffic: Array  # of this round, (3, S) as in `Traffic`; None if it is not counted
    models: Array  # (1 or n, S, d)
    exchanged: Array  # (S,), as are the next two
    exchanged_arrays: Array  # and not only single numbers
    gossiped: Array  # as many entries as a model has
    has_drawn: bool = False  # whether a direct run has tossed a coin or sampled workers so far

    @property
    def synchronized(self) -> Array:
        """Whether the workers have gossiped, or hold one model after an exchange; (S,)."""
        if self.gossiped.all() or not self.exchanged.any():
            return self.gossiped
        return self.gossiped | (self.exchanged & ~_differ(self.models))


class Curves(NamedTuple):
    """Runs of a rule at one step size. The arrays are (runs, points), from the start on."""

    step_size: float
    steps: Array
    bytes: Array
    gaps: Array  # of the setting's metric
    rounds: Array = None
    upload: Array = None
    own_gaps: Array = None  # (runs,) at the end: the mean over the workers' own models
    final_models: Array = None  # (runs, d); None after coins or samples, which may agree by chance
    stays_apart: bool = False  # whether nothing brings the workers' models together
    compressors: tuple[str, ...] = ()  # of its messages
    graphs: tuple[str, ...] = ()  # on which it gossips; "" is the default

    def repeats(self, other: Curves) -> bool:
        """Return whether two direct runs show that nothing is random."""
        if self.final_models is None or not np.isfinite(self.final_models).all():
            return False
        same_models = np.array_equal(self.final_models, other.final_models)
        scored = ~np.isnan(self.gaps + other.gaps)
        return same_models and np.array_equal(self.gaps[scored], other.gaps[scored])


def joined(runs: Sequence[Curves]) -> Curves:
    """Return the curves of several runs as one value."""
    names = (*COLUMNS, "own_gaps")
    arrays: dict[str, Array] = {
        name: np.concatenate([getattr(run, name) for run in runs]) for name in names
    }
    return Curves(runs[0].step_size, **arrays)


class _Timing:
    """Decides after which rounds S runs are scored. `filled` (S,) counts their scored points."""

    def __init__(self, runs: int) -> None:
        self.filled = np.ones(runs, int)
        self._kept = self.filled.copy()  # the points up to the last synchronization
        self._has_period = np.zeros(runs, bool)
        self._previous_models: Array = None

    def may_score(self, end: RoundEnd, passed: Array) -> Array:
        """Return which runs this round may score. Scores within a first period are taken back."""
        synchronized = end.synchronized
        ends_period = synchronized & (self.filled > self._kept)
        if ends_period.any():
            ends_period &= end.gossiped | _differ(self._previous_models, SUDDEN_AGREEMENT)
            self._has_period |= ends_period
            self.filled[ends_period] = self._kept[ends_period]

        self._kept[synchronized] = passed[synchronized]
        self._previous_models = end.models
        return synchronized | (end.exchanged_arrays & ~self._has_period)


def score(
    rounds: Iterator[RoundEnd],
    setting: Setting,
    step_size: float,
    stop: float,
    wanted: Array = True,
) -> Curves:
    """Return the curves of runs up to the cost `stop`. Runs that end early keep their last values.

    Except for the last one, points that are not `wanted` may have the gap NaN.
    """
    marks = _marks(setting.steps, _spacing(setting))
    if setting.cost == "steps":
        marks = marks[marks <= stop]
    is_wanted = np.full(len(marks), wanted)
    is_wanted[-1] = True
    last_step = min(stop, setting.steps) if setting.cost == "steps" else setting.steps
    is_alone = setting.problem.workers == 1

    first = next(rounds)
    runs = len(first.gradients)
    rounds = chain(iter([first]), rounds)
    del first  # its models may be large

    points = np.zeros((len(COLUMNS), runs, len(marks)))
    points[COLUMNS.index("gaps")] = setting.initial_gap
    timing = _Timing(runs)
    filled = timing.filled
    sent = np.zeros((len(Traffic._fields), runs))
    own_gaps = np.full(runs, np.nan)

    for number, end in enumerate(rounds, 1):
        if end.traffic is not None:
            sent += end.traffic

        # A run is due if it has passed a mark that has no score yet.
        steps = np.maximum(end.gradients, number / MAX_ROUNDS_PER_STEP)
        passed = marks.searchsorted(steps, "right")
        is_last = steps >= setting.steps
        may_score = timing.may_score(end, passed)
        due = np.flatnonzero((passed > filled) & (may_score | is_last | is_alone))
        if due.size:
            models = end.models if due.size == runs else end.models[:, due]
            gaps = np.full(due.size, np.nan)
            if is_wanted[filled.min() : passed.max()].any() or not np.isfinite(models).all():
                gaps = setting.measure.gaps(setting.mean_over_workers(models))

            paid = sent[:, due]
            if end.traffic is not None:
                paid = paid + _price_of_mean(models, end.traffic[:, due], setting)

            # One score fills all the marks that the run has passed since the last.
            values = np.vstack((end.gradients[due], paid, gaps))
            for run, column in zip(due, values.T, strict=True):
                points[:, run, filled[run] : passed[run]] = column[:, None]
                filled[run] = passed[run]
                if is_last[run] and may_score[run] and end.traffic is not None:
                    own_gaps[run] = _own_gap(end.models[:, run], setting)
            if gaps.max() == inf:
                break

        spent = 0 if setting.cost == "steps" else sent[Traffic._fields.index(setting.cost)].mean()
        is_complete = filled.min() == len(marks) and steps.min() >= last_step
        if is_complete or spent > STOP_MARGIN * stop:
            break

    for index, count in enumerate(filled):
        points[:, index, count:] = points[:, index, count - 1, None]
    arrays: dict[str, Array] = dict(zip(COLUMNS, points, strict=True))
    return Curves(
        step_size,
        own_gaps=np.where(np.isnan(own_gaps), arrays["gaps"][:, -1], own_gaps),
        final_models=None if end.has_drawn else end.models.mean(axis=0),
        **arrays,
    )


def _differ(models: Array, factor: float = 1) -> Array:
    """Return in which runs the `models` (1 or n, S, d) differ by `factor` times their rounding."""
    if is_one_model(models):
        return np.zeros(models.shape[1], bool)
    rounding = ROUNDING_ERRORS * np.finfo(models.dtype).eps * abs(models).max(axis=(0, 2))
    return np.ptp(models, axis=0).max(axis=-1) > factor * rounding


def _own_gap(models: Array, setting: Setting) -> float:
    """Return the mean gap of the workers' `models` (1 or n, d), or NaN if they are one model."""
    if not _differ(models[:, None]).any():
        return np.nan
    return float(setting.mean_over_workers(setting.measure.gaps(models)))


def _price_of_mean(models: Array, traffic: Array, setting: Setting) -> Array:
    """Return what a round's `traffic` (3, S) lacks of one average, where the `models` differ."""
    if len(models) == 1:
        return 0
    average = Traffic.of_average(setting.problem.workers, setting.workload.x0.nbytes)
    return np.where(_differ(models), np.maximum(np.array(average)[:, None] - traffic, 0), 0)


def _spacing(setting: Setting) -> float:
    if setting.has_full_batches:
        return FULL_BATCH_SPACING
    return SPACING if setting.traced_task else NETWORK_SPACING


@lru_cache
def _marks(steps: int, spacing: float) -> Array:
    """Return the numbers of steps after which a model is scored, at the end of that round."""
    count = 2 + ceil(log(steps, spacing))
    return np.r_[0, np.unique(np.geomspace(1, steps, count).round())]
