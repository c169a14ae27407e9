"""Checks of a rule by short runs: against its trace, against a replay, and from another start."""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import islice
from math import inf, nan

import numpy as np
from numpy.linalg import norm

from bench.predictions.adapters import RunDraws
from mpiddl.arrays import Array
from mpiddl.errors import ConfigurationError
from mpiddl_extras.rules.analysis.task import simulate
from mpiddl_extras.rules.runs.setting import LibraryChoices, Setting
from mpiddl_extras.rules.runs.training import Training, train
from mpiddl_extras.rules.runtime.execution import RoundResult, UserRule, run_directly
from mpiddl_extras.rules.runtime.program import Round
from mpiddl_extras.rules.runtime.recording import NotTraceable
from mpiddl_extras.rules.runtime.worker import WorkerLog, Workload
from theory.curves.draws import Draws

REPLAY_TOLERANCE = 1e-8  # relative to the largest entry of the models
# An unstable rule amplifies rounding errors, but by less than this in a round. A trace that is
# wrong jumps further.
MAX_ERROR_GROWTH = 1e4
CANCELLED = 1e-12  # a model this much smaller than those of the next rounds is a rounding error
PROBE_ROUNDS = 8
PROBE_START = 100.0  # of each entry; far more than the probe's steps
PROBE_STEP_FACTOR = 1e-6  # of the step size, so that weight decay does not move the model
MAX_PROBE_MOVE = 0.05  # of PROBE_START
MAX_SPREAD = 0.15  # of models that have come together, as a share of that without communication
FIRST_APART_GRADIENTS = 16  # by which any rule has moved
APART_GRADIENTS = 1 << 12  # for which models must stay apart; a period may be long


class _RecordedChoices(LibraryChoices):
    """The choices of a run. Raises LookupError where the trace asks for others."""

    def __init__(self, draws: Draws, setting: Setting, log: WorkerLog) -> None:
        super().__init__(draws, setting, runs=[0])
        self.coins = log.coins
        self.samples = list(log.samples)

    def branches(self, branches: Round, number: int) -> Array:
        indices = {branch.coins: index for index, branch in enumerate(branches)}
        return np.array([indices[tuple(self.coins[number])]])

    def sample(self, n: int, size: int) -> Array:
        return self.samples.pop(0)[:, None]


def _errors(models: Array, replayed: Array) -> Array:
    """Return the relative differences (rounds,), while the run's `models` are finite."""
    sizes = np.maximum.accumulate(abs(models).max(axis=(1, 2)))
    # A first step may cancel to a rounding error, as the bias does on balanced classes.
    early_size = sizes[:PROBE_ROUNDS][np.isfinite(sizes[:PROBE_ROUNDS])].max(initial=0)
    sizes[sizes < CANCELLED * early_size] = early_size
    differences = abs(replayed - models).max(axis=(1, 2))
    differences[np.isnan(differences)] = inf
    return (differences / np.where(sizes > 0, sizes, 1))[np.isfinite(sizes)]


def trace_error(
    rounds: Iterable[Round], setting: Setting, models: Array, logs: Sequence[WorkerLog]
) -> float:
    """Return how far a trace is from a run, given its `models` (rounds, n, d) and workers' `logs`.

    Raises NotTraceable if rounding does not explain that.
    """
    errors = _errors(models, _replayed_models(rounds, setting, models, logs))

    # Up to the first large error, each must have grown from an earlier one, or from the last digit.
    large = np.flatnonzero(~(errors <= REPLAY_TOLERANCE))
    if large.size:
        number = large[0]
        earlier = np.maximum.accumulate(np.r_[np.finfo(float).eps, errors[:number]])
        if not (errors[: number + 1] <= MAX_ERROR_GROWTH * earlier).all():
            raise NotTraceable(f"the rule's trace differs from its run in round {number}")
    return float(errors.max(initial=0))


def _replayed_models(
    rounds: Iterable[Round], setting: Setting, models: Array, logs: Sequence[WorkerLog]
) -> Array:
    """Return the trace's counterpart of `models`, with the random choices of their run."""
    inputs: dict[tuple[int, int, int], Array] = {}
    for rank, log in enumerate(logs):
        for stream, by_round in (log.compressed or {}).items():
            inputs[0, stream, rank] = by_round

    assert setting.traced_task is not None
    draws = RunDraws(setting.workload.seed, inputs)
    choices = _RecordedChoices(draws, setting, logs[0])
    replay = simulate(rounds, setting.traced_task, draws, choices)

    replayed = np.full_like(models, nan)
    try:
        for of_round, traced in zip(replayed, replay, strict=False):
            of_round[...] = traced[:, 0]
    except LookupError:
        pass  # the remaining rounds stay NaN
    return replayed


def replay_error(rule: UserRule, setting: Setting, training: Training) -> float:
    """Return how far an MPI run is from the same run in one process.

    It is NaN without MPI, and if two such replays differ, as with the rule's own random numbers.
    """

    def difference(first: Training | None, second: Training | None) -> float:
        assert first is not None
        assert second is not None
        rounds = min(len(first.models), len(second.models))
        return float(_errors(first.models[:rounds], second.models[:rounds]).max(initial=0))

    if not training.under_mpi:
        return nan
    replay = train(rule, setting)
    error = difference(training, replay)
    if not error <= REPLAY_TOLERANCE and difference(replay, train(rule, setting)) != 0:
        return nan
    return error


def _probe(
    rule: UserRule, workload: Workload, start: float, lr: float, slopes: Array
) -> Iterator[RoundResult]:
    """Yield the rounds of a run in which each worker's gradient is its row of `slopes`."""

    def gradients(rank: int, step: int, points: Sequence[Array]) -> list[Array]:
        return [slopes[rank]] * len(points)

    x0 = np.full(workload.x0.size, start)
    probe = replace(workload, x0=x0, gradients=gradients, begin=None, compresses=False)
    return run_directly(rule, probe, lr)


def _random_slopes(workload: Workload) -> Array:
    return np.random.default_rng(0).normal(size=(workload.n, workload.x0.size))


def workers_stay_apart(rule: UserRule, setting: Setting, lr: float) -> bool:
    """Return whether workers with different gradients keep models that differ as much.

    Without communication, the models' spread keeps pace with the move of their mean. Any exchange
    that brings them together leaves it behind, even if it never makes them equal.
    """

    def spread(vectors: Array) -> float:
        return float(norm(vectors.std(axis=0)) / norm(vectors.mean(axis=0)))

    if setting.problem.workers == 1:
        return False

    # Constant gradients with the mean 1. Without communication, models are multiples of them.
    slopes = _random_slopes(setting.workload)
    slopes += 1 - slopes.mean(axis=0)
    limit = MAX_SPREAD * spread(slopes)

    rounds = _probe(rule, setting.workload, start=0.0, lr=lr, slopes=slopes)
    with suppress(ConfigurationError):  # the rule need not work with such gradients
        for result in islice(rounds, APART_GRADIENTS):
            if result.gradients >= FIRST_APART_GRADIENTS and not spread(result.models) > limit:
                break
            if result.gradients >= APART_GRADIENTS:
                return True
    return False


def needs_zero_start(rule: UserRule, setting: Setting) -> bool:
    """Return whether the rule takes a state that starts at zero for a model.

    Such a rule moves by a multiple of its start, even without steps and compression.
    """
    lr = PROBE_STEP_FACTOR * setting.step_size
    slopes = _random_slopes(setting.workload)

    def mean_models(start: float) -> Array:
        rounds = islice(_probe(rule, setting.workload, start, lr, slopes), PROBE_ROUNDS)
        return np.array([result.models.mean(axis=0) for result in rounds])

    try:
        from_zero = mean_models(0.0)
        shifted = mean_models(PROBE_START)
    except ConfigurationError:  # the rule need not work at this step size
        return False
    return bool(abs(shifted - PROBE_START - from_zero).max() > MAX_PROBE_MOVE * PROBE_START)
