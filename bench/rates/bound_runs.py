"""The runs of the library that are held against the bounds of a row. They build no theorem.

Each has the settings at which one term's exponents are measured. But it starts away from the
optimum, and has noise and different data at once, so that no term of a bound vanishes.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

import numpy as np

from bench.output.schema import ADDED, LEADING
from bench.rates.comparisons import RowFacts
from bench.rates.experiments import Experiment, Values
from bench.rates.iterates import Iterate, MeanErrors, Trace, mean_errors
from bench.rates.packed_problem import BOUND, Block, PackedProblem
from bench.rates.table import PICTURED_ROWS
from bench.rates.training import (
    Training,
    designed_arrivals,
    failure_of,
    library_run,
    simulate_quietly,
    weights_of_gradients,
)
from mpiddl.arrays import Array
from mpiddl.errors import MpiddlError
from mpiddl.problems import GRAD_READY, Event
lazy from theory.testbed.weights import GradientWeights

STEP_SIZES = tuple((2.0 ** np.arange(-11, -0.9, 1 / 2)).tolist())  # the theorems admit some
SAMPLES = 32
FIRST_HORIZON = 32  # T doubles from here
STEPS = 512
ASYNCHRONOUS_STEPS = 1024  # of a leading term's run: only then do these bounds show progress
PICTURED_STEPS = 2048  # of an added term's run, if the picture of the bounds shows it


class Scales(NamedTuple):
    """The deviation of the noise, and by how much the workers' slopes and curvatures differ."""

    sigma: float
    zeta: float
    spread: float


# The cause of a term is the larger in its run.
SCALES = {
    LEADING: Scales(sigma=0.5, zeta=0.125, spread=0.125),
    ADDED: Scales(sigma=0.2, zeta=0.375, spread=0.125),
}


class BoundRun(NamedTuple):
    """A training with one block for each class of losses, and the iterate of each one's theorem."""

    training: Training
    iterates: tuple[Iterate, ...]
    term: str
    letters: tuple[tuple[str, float], ...]  # the method's own settings, such as H


@dataclass(frozen=True)
class BoundMeasurement:
    """The errors of a run by class of losses, or why it has none.

    On a graph, the theorems' constants follow from the arrival order, and `constants` has them for
    each horizon. They are for weights with the mean 1, so step sizes count `mean_weight` times.
    """

    errors: Mapping[str, MeanErrors] = field(default_factory=dict)
    constants: Mapping[int, Values] = field(default_factory=dict)
    mean_weight: float = 1.0
    failure: str = ""


class _RecordingProblem(PackedProblem):
    """A packed problem that also keeps the `updates` and their order, if an iterate needs them."""

    def __init__(self, run: BoundRun) -> None:
        training = run.training
        super().__init__(
            training.blocks,
            workers=training.workers,
            steps=training.horizons[-1],
            seed=training.seed,
            by_worker=training.by_worker,
        )
        self.updates = np.empty((len(self.models), training.workers, self.layout.size))
        self._keeps_updates = any(iterate is not Iterate.MODEL for iterate in run.iterates)
        self.readers: list[int] = []

    def gradient(self, x: Array, batch: tuple[int, int], out: Array) -> Iterator[tuple[Event, int]]:
        worker, step = batch
        for event, layer in super().gradient(x, batch, out):
            if event is GRAD_READY and self._keeps_updates:
                self.updates[step, worker] = out
                self.readers.append(worker)
            yield event, layer


def plan_bound_run(
    row: str,
    experiment: Experiment,
    term: str,
    *,
    facts: RowFacts,
    iterates: Mapping[str, Iterate],
    seed: int,
) -> BoundRun:
    """Return the run for one term of an experiment. `iterates` are by class of losses."""
    steps = STEPS
    if term == ADDED and row in PICTURED_ROWS:
        steps = PICTURED_STEPS
    elif term == LEADING and Iterate.CORRECTED in iterates.values():
        steps = ASYNCHRONOUS_STEPS
    doublings = range((steps // FIRST_HORIZON).bit_length())

    scales = SCALES[term]
    if facts.is_iid:
        scales = scales._replace(zeta=0.0, spread=0.0)
    blocks = (Block(losses, BOUND, STEP_SIZES, SAMPLES, *scales) for losses in experiment.losses)
    own_iterates = tuple(iterates[losses] for losses in experiment.losses)

    base = experiment.base
    training = Training(
        variant=experiment.variant(**base),
        workers=int(base["n"]),
        blocks=tuple(blocks),
        horizons=tuple(FIRST_HORIZON * 2**doubling for doubling in doublings),
        seed=seed,
        lead=int(base.get("s", 1)),
        by_worker=Iterate.SERVER_AND_READ in own_iterates,
        pauses=experiment.pauses,
        lag_rounds=steps if facts.has_lag else 0,
    )
    letters = tuple((letter, base[letter]) for letter in experiment.letters)
    return BoundRun(training, own_iterates, term, letters)


def simulate_bound_run(run: BoundRun) -> BoundMeasurement:
    """Train in the simulator, and return what the theorems bound."""
    training = run.training
    problem = _RecordingProblem(run)
    try:
        simulate_quietly(training, problem)
    except MpiddlError as error:
        return BoundMeasurement(failure=failure_of(training, error))

    errors = {}
    by_block = zip(
        training.blocks,
        run.iterates,
        np.split(problem.models, len(training.blocks), axis=2),
        np.split(problem.updates, len(training.blocks), axis=2),
        strict=True,
    )
    order = _order_of_gradients(run, problem)
    for block, iterate, models, updates in by_block:
        trace = Trace(block, models, updates, order)
        errors[block.losses] = mean_errors(trace, iterate, training.horizons)

    if order is None or not training.lag_rounds:
        return BoundMeasurement(errors)
    return BoundMeasurement(errors, _constants(order, training), float(order.weights.mean()))


def _order_of_gradients(run: BoundRun, problem: _RecordingProblem) -> GradientWeights | None:
    """Return how the theorems number and weigh the gradients; None if they count whole rounds."""
    training = run.training
    job = library_run(training, problem)
    if not job.variant.timing_dependent:
        return None
    if training.lag_rounds:
        return weights_of_gradients(training)

    # All weights are 1. The other constants follow by counting, and need no coefficients.
    by_arrival = Iterate.SERVER in run.iterates
    senders = designed_arrivals(job, training.lead).events if by_arrival else problem.readers
    return GradientWeights(
        workers=np.array(senders),
        coefficients=np.empty((0, 0)),
        weights=np.ones(len(senders)),
        shares=np.full(training.workers, 1 / training.workers),
    )


def _constants(order: GradientWeights, training: Training) -> dict[int, Values]:
    """Return the constants at each horizon. All but two are maxima, and hold for every T."""
    scaled = order.with_unit_mean()
    by_horizon: dict[int, Values] = {}
    for steps in training.horizons:
        weights = scaled.weights[: steps * training.workers]
        means = {"pi1": float(weights.mean()), "pi2": float(np.mean(weights**2))}
        by_horizon[steps] = scaled.constants | means
    return by_horizon
