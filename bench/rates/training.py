"""Train the packed problem with the library, in the simulator or under MPI."""

import warnings
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from math import nan
from typing import TYPE_CHECKING, NamedTuple, cast

import numpy as np

from bench.harness.interleaving import run_interleaved
from bench.rates import arrivals
from bench.rates.errors import Error, errors_of
from bench.rates.packed_problem import Block, PackedProblem
from mpiddl.architecture.excess import TrafficWarning
from mpiddl.comm.collectives import tree
from mpiddl.comm.engine import Engine, Task
from mpiddl.errors import MpiddlError
from mpiddl.problems import Problem
from mpiddl.system.validation import ConvergenceWarning
from mpiddl.train import Run, raise_if_diverged, rank_program, simulate
from mpiddl.variant import Variant
lazy from bench.predictions.translate import algorithm_of
lazy from theory.curves.algorithm import Algorithm
lazy from theory.curves.orders import ArrivalOrder
lazy from theory.curves.weights import gradient_weights
lazy from theory.testbed.weights import GradientWeights

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator

# Simulated seconds of a step. The pauses differ, so only a staleness bound keeps the halves level.
STEP_SECONDS = 1e-2
PAUSE_SECONDS = (1e5, 1e2)
LAG_CONSTANTS = ("Rw", "Cw", "Dw", "Mw")  # the lag K is the largest of these, and at least 1


class Training(NamedTuple):
    """One run of the library. Its variant has no optimizer, since each entry has a step size."""

    variant: str
    workers: int
    blocks: tuple[Block, ...]
    horizons: tuple[int, ...]  # the values of T, in increasing order
    seed: int
    lead: int = 1  # in the arrival order of an asynchronous variant
    by_worker: bool = False  # whether the error is taken at each model read, or at their mean
    pauses: bool = False  # whether workers pause, in place of a replayed arrival order
    lag_rounds: int = 0  # from which K is computed; 0 if the theorem has no K
    under_mpi: bool = False


@dataclass(frozen=True)
class Measurement:
    """The errors of a training by class of losses, cause and horizon, or why it has none."""

    errors: Mapping[tuple[str, str, int], Error] = field(default_factory=dict)
    lag: float = nan
    failure: str = ""


def simulate_training(training: Training) -> Measurement:
    """Train in the simulator."""
    lag, mean_weight = _lag_and_mean_weight(training)
    problem = _problem(training, step_scale=1 / mean_weight)  # the table is for the mean weight 1
    try:
        simulate_quietly(training, problem)
    except MpiddlError as error:
        return Measurement(failure=failure_of(training, error))
    return Measurement(_errors(training, problem), lag)


def simulate_quietly(training: Training, problem: PackedProblem) -> None:
    """Train `problem` in the simulator, without the library's advice."""
    with _without_advice():
        simulate(library_run(training, problem))


@np.errstate(all="ignore")  # a faulty library may diverge
def train_under_mpi(
    comm: MPICommunicator, trainings: Sequence[Training]
) -> dict[Training, Measurement]:
    """Train synchronous variants, all at once; return the results on rank 0; collective."""
    programs = [partial(_train_on_first_ranks, training) for training in trainings]
    with _without_advice():
        measurements = run_interleaved(comm, programs, reports_stalls=True)
    return {
        training: measurement
        for training, measurement in zip(trainings, measurements, strict=True)
        if measurement is not None
    }


def _train_on_first_ranks(
    training: Training, comm: MPICommunicator, engine: Engine
) -> Task[Measurement | None]:
    """Train on the first `training.workers` ranks; return the result on rank 0."""
    if comm.rank >= training.workers:
        return None
    comm.size = training.workers  # affects no other run: each has its own view of the communicator

    problem = _problem(training)
    job = library_run(training, problem)
    result = yield from rank_program(job, comm, engine)
    try:
        raise_if_diverged(job, result)
    except MpiddlError as error:
        return Measurement(failure=failure_of(training, error)) if comm.rank == 0 else None

    yield from tree.reduce(comm.uncounted(), problem.models.reshape(-1))
    return Measurement(_errors(training, problem)) if comm.rank == 0 else None


def library_run(training: Training, problem: PackedProblem) -> Run:
    """Return the run that fills `problem.models`; in a designed order if it is asynchronous."""
    variant = Variant.parse(f"{training.variant} / sgd:1")
    rounds = len(problem.models) // variant.sync.period
    job = Run(variant, cast(Problem, problem), rounds, curve=False)  # only a curve needs a loss

    if training.pauses:
        return replace(job, compute_seconds=partial(_pausing, training.workers, training.lead))
    if variant.timing_dependent:
        return replace(job, replay_order=designed_arrivals(job, training.lead).replay_order)
    return job


def _problem(training: Training, step_scale: float = 1.0) -> PackedProblem:
    return PackedProblem(
        training.blocks,
        workers=training.workers,
        steps=training.horizons[-1],
        seed=training.seed,
        by_worker=training.by_worker,
        step_scale=step_scale,
    )


def _without_advice() -> warnings.catch_warnings[None]:
    """Ignore the library's advice against slow variants, which are what these runs are about."""
    return warnings.catch_warnings(action="ignore", category=(ConvergenceWarning, TrafficWarning))


def failure_of(training: Training, error: MpiddlError) -> str:
    """Return why a training that raised an error has no result."""
    return f"{training.variant} on {training.workers} workers raised: {error}"


def _pausing(workers: int, lead: int, worker: int, step: int) -> float:
    """Return the seconds of a step. The two halves of the workers pause in turn."""
    half = 2 * worker // workers
    is_pause = step % (4 * lead) == 2 * lead * half
    return PAUSE_SECONDS[half] if is_pause else STEP_SECONDS


def designed_arrivals(job: Run, lead: int) -> arrivals.Arrivals:
    """Return the arrival order that an asynchronous training replays."""
    return arrivals.design(job, rounds=job.rounds, lead=lead, requests_cross=False)


def algorithm_of_training(training: Training) -> Algorithm:
    """Return the description of a training, from which theory takes its constants."""
    return algorithm_of(library_run(training, _problem(training)))


def weights_of_gradients(training: Training) -> GradientWeights:
    """Return the weights that theory computes from the first `lag_rounds` of the arrival order."""
    rounds = training.lag_rounds
    shortened = training._replace(horizons=(rounds,))
    job = library_run(shortened, _problem(shortened))
    order = ArrivalOrder(rounds, [designed_arrivals(job, training.lead).events], snapshots=None)
    return gradient_weights(algorithm_of_training(shortened), order, rounds)


def _lag_and_mean_weight(training: Training) -> tuple[float, float]:
    """Return K and the mean weight of a gradient."""
    if not training.lag_rounds:
        return nan, 1.0

    weights = weights_of_gradients(training)
    constants = weights.with_unit_mean().constants
    lag = max(1.0, *(constants[name] for name in LAG_CONSTANTS))
    return lag, float(weights.weights.mean())


def _errors(training: Training, problem: PackedProblem) -> dict[tuple[str, str, int], Error]:
    """Return the errors of a problem that all workers have trained."""
    models = problem.models
    if not training.by_worker:
        models /= training.workers
    ends = np.cumsum([block.size for block in training.blocks])

    errors = {}
    for block, entries in zip(training.blocks, np.split(models, ends[:-1], axis=2), strict=True):
        by_horizon = errors_of(block, entries, training.horizons)
        for horizon, error in zip(training.horizons, by_horizon, strict=True):
            errors[block.losses, block.cause, horizon] = error
    return errors
