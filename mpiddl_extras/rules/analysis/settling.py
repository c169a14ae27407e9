"""The gap at which a rule settles: predicted, and by runs, which use nothing of the prediction.

A gap is f - f* at the workers' mean model. Time is divided into windows, each as long as all before
it. A rule has settled once two windows agree in the gap and in the model. The gap alone would not
do: that of a slow rule hardly changes either.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from enum import Enum, auto
from itertools import islice
from math import ceil, inf, log2, nan, sqrt
from typing import NamedTuple

import numpy as np
from numpy.linalg import norm

from mpiddl_extras.rules.analysis.closure import Closure
from mpiddl_extras.rules.analysis.fixed_point import FixedPoint
from mpiddl_extras.rules.analysis.task import Task
from mpiddl_extras.rules.runtime.program import Program
from theory.curves.algorithm import Array

# These four gaps are in the unit of the loss, so that no outcome depends on that of the labels.
EXACT_GAP = 1e-20  # what rounding leaves of an exact method
RESOLVED_GAP = 1e-16  # a smaller gap may have settled through rounding alone
NEGLIGIBLE_GAP = 1e-10  # below it, a gap that has not settled counts as 0
DIVERGED_GAP = 1e10
GAP_TOLERANCE = 0.02  # between two windows, relative
GAP_DEVIATIONS = 0.25  # that are allowed beside it: the error of a mean of 16 samples
MODEL_TOLERANCE = 1e-4  # between two windows, of the distances from the start and the optimum
MODEL_DEVIATIONS = 0.5  # that are allowed beside it in a prediction; runs get one of their own
# A run of fixed length cannot wait for that. If a move is less than STOPPING_RATIO of the last, the
# approach is exponential, and the rest of it is far below this tolerance.
STOPPING_TOLERANCE = 0.02
STOPPING_RATIO = 0.1
MIN_CURVATURE = 1e-9  # times L; along a flatter direction a model only seems to have stopped
FIRST_WINDOW = 32  # rounds
# From the fixed point, the variance builds up in this fraction of a run's time to get near it.
WINDOWS_PER_APPROACH = 6
SAMPLES = 512  # of the gap in a window, over all runs
MIN_TIMES = 16  # at which they are taken
MIN_SAMPLES = 8  # that are nearly independent; fewer runs are cut into as many pieces
NONLINEAR_GRADIENTS = 48  # at the start, where a linearization does not last
MAX_DOUBLINGS = 24  # of a leap; rounding errors add up over its rounds
# A biased compressor's linearization holds only near the moments at which it was fitted.
MAX_BIASED_DOUBLINGS = 6
MAX_BIASED_ROUNDS = 1 << 14


class Outcome(Enum):
    """How the gap ends."""

    EXACT = auto()  # at rounding error
    NEGLIGIBLE = auto()  # below NEGLIGIBLE_GAP, but not known to be 0
    SETTLED = auto()
    UNSETTLED = auto()  # still changing, or not computed
    DIVERGED = auto()


@dataclass(frozen=True)
class FinalGap:
    """Samples of the gap in the last window. `offset_gap` is the gap of its mean model."""

    outcome: Outcome = Outcome.UNSETTLED
    samples: Array = field(default_factory=lambda: np.full(MIN_SAMPLES, nan))
    offset_gap: float = nan

    @property
    def value(self) -> float:
        """The final gap; NaN if it is not known."""
        if self.outcome is Outcome.SETTLED:
            return float(self.samples.mean())
        return {Outcome.UNSETTLED: nan, Outcome.DIVERGED: inf}.get(self.outcome, 0.0)

    @property
    def noise(self) -> float:
        """The part of a settled gap that comes from the variance of the model; else NaN."""
        return self.value - self.offset_gap if self.outcome is Outcome.SETTLED else nan


class _Window(NamedTuple):
    gaps: Array  # (times, runs)
    model: Array  # the mean (d,)
    fluctuation: float  # how far noise alone may have moved it


def _agree(previous: _Window, window: _Window, task: Task, tolerance: float) -> bool:
    """Return whether neither the gap nor the model has changed much between two windows."""
    gap = window.gaps.mean()
    allowed_change = (GAP_TOLERANCE + 2 * tolerance) * gap + GAP_DEVIATIONS * window.gaps.std()
    distance = min(norm(window.model - task.optimum), norm(window.model - task.model.x0))
    allowed_move = tolerance * distance + window.fluctuation
    is_level = abs(gap - previous.gaps.mean()) <= allowed_change
    return bool(is_level and norm(window.model - previous.model) <= allowed_move)


def _is_too_flat(window: _Window, task: Task) -> bool:
    """Return whether f curves too little towards the optimum to tell a bias from slow progress."""
    distance = norm(window.model - task.optimum)
    return bool(2 * window.gaps.mean() < MIN_CURVATURE * task.model.global_smoothness * distance**2)


def _final_gap(windows: Iterable[_Window], task: Task, equal_rounds: bool = True) -> FinalGap:
    """Follow the windows; without `equal_rounds` to their end, since a schedule may still act."""
    unit = task.model.loss_unit
    previous = None
    moves = [0.0]
    for window in windows:
        gap = window.gaps.mean() / unit
        if not abs(gap) < DIVERGED_GAP:
            return FinalGap(Outcome.DIVERGED)

        has_settled = False
        if previous is not None:
            moves.append(float(norm(window.model - previous.model)))
            is_stopping = not equal_rounds and moves[-1] < STOPPING_RATIO * moves[-2]
            tolerance = STOPPING_TOLERANCE if is_stopping else MODEL_TOLERANCE
            has_settled = _agree(previous, window, task, tolerance)

        if window.gaps[-1].max() < EXACT_GAP * unit:
            outcome = Outcome.EXACT
        elif has_settled and gap > RESOLVED_GAP and not (task.exact and _is_too_flat(window, task)):
            outcome = Outcome.SETTLED
        else:
            outcome = Outcome.NEGLIGIBLE if gap < NEGLIGIBLE_GAP else Outcome.UNSETTLED
        if equal_rounds and (has_settled or outcome is Outcome.EXACT):
            break
        previous = window

    # A sample is a run's mean over the last window, or over a piece of it if the runs are few.
    times, runs = window.gaps.shape
    pieces = np.array_split(window.gaps, min(times, ceil(MIN_SAMPLES / runs)))
    samples = np.concatenate([piece.mean(axis=0) for piece in pieces])
    return FinalGap(outcome, samples, float(task.gaps(window.model[None, None])[0]))


def measured_gap(
    runs: Iterator[Array], task: Task, rounds: int, equal_rounds: bool, first: int = FIRST_WINDOW
) -> FinalGap:
    """Return where `runs`, which yield models (1 or n, S, d), end within about `rounds`.

    If these allow it, the first window has at least `first` rounds.
    """

    def windows() -> Iterator[_Window]:
        doublings = max(2, int(log2(rounds / first)))
        length = rounds >> doublings
        num_runs = next(islice(runs, length - 1, None)).shape[1]  # skips `length` rounds
        rng = np.random.default_rng(0)  # evenly spaced times could keep step with a period
        for _ in range(doublings):
            candidates = np.arange(length // 2 if task.exact else 0, length)
            times = set(rng.permutation(candidates)[: max(MIN_TIMES, SAMPLES // num_runs)])
            current = enumerate(islice(runs, length))
            models = np.array([x.mean(axis=0) for time, x in current if time in times])
            gaps = np.array([task.gaps(x[None]) for x in models])
            fluctuation = sqrt(models.var(axis=0).sum() / num_runs)  # of a run, over time
            yield _Window(gaps, models.mean(axis=(0, 1)), fluctuation)
            length *= 2

    return _final_gap(windows(), task, equal_rounds)


def first_window(start: FixedPoint | None, task: Task) -> int:
    """Return the rounds in which the variance builds up after `start`, or at least a window."""
    if start is None or task.exact:
        return FIRST_WINDOW
    return max(FIRST_WINDOW, start.rounds // WINDOWS_PER_APPROACH)


def is_biased(program: Program, d: int) -> bool:
    """Return whether one of the program's compressors is biased."""
    return any("omega" not in channel.constants(d) for channel in program.channels.values())


def predicted_gap(
    closure: Closure, program: Program, equal_from: int, task: Task, start: FixedPoint | None = None
) -> FinalGap:
    """Return where the moments settle, if all rounds from `equal_from` on are `program`.

    Without noise, the inputs of a biased compressor are not Gaussian, and nothing is predicted.
    """
    unit = task.model.loss_unit
    biased = is_biased(program, task.model.d)
    if biased and task.exact:
        return FinalGap()

    def windows() -> Iterator[_Window]:
        # Get past the first rounds and the nonlinear phase, or start at the fixed point.
        first = FIRST_WINDOW
        for _ in range(equal_from + 1):
            closure.advance()
        if start is None:
            for _ in range(NONLINEAR_GRADIENTS // program.gradients):
                closure.advance()
        else:
            closure.restart(start.state)
            first = first_window(start, task) * WINDOWS_PER_APPROACH

        # Each window leaps over 2^doublings rounds, and is observed in one more.
        last = int(log2(MAX_BIASED_ROUNDS)) if biased else MAX_DOUBLINGS
        for doublings in range(int(log2(first)), last + 1):
            leap = min(doublings, MAX_BIASED_DOUBLINGS) if biased else doublings
            for _ in range(2 ** (doublings - leap)):
                closure.advance(leap)

            gap = closure.advance()
            mean, covariance = closure.mean_model()
            deviation = sqrt(abs(np.trace(covariance[0])))
            if (
                deviation and abs(gap) < NEGLIGIBLE_GAP * unit
            ):  # a covariance resolves no smaller gap
                yield _Window(np.array([[RESOLVED_GAP * unit]]), mean[0], 0)
                return
            yield _Window(
                np.array([[gap if gap >= 0 else nan]]), mean[0], MODEL_DEVIATIONS * deviation
            )

    result = _final_gap(windows(), task)
    return FinalGap() if result.outcome is Outcome.DIVERGED else result
