"""From an experiment to the trainings whose errors give each of its exponents."""

from collections.abc import Iterator, Mapping
from typing import NamedTuple

import numpy as np

from bench.output.schema import CONVEX, STRONGLY_CONVEX
from bench.rates.experiments import FEW_WORKERS, Experiment, Values
from bench.rates.packed_problem import DRIFT, NOISE, START, Block
from bench.rates.training import Training

HORIZON_DIVISORS = (4, 2, 1)  # T takes the steps of an experiment, divided by these
STEPS_PER_WORKER = 8  # at least, so that the leading term is the largest
MIXING_TIMES = 4  # of (s + 1) / p rounds each, over which K is computed

EXACT_SAMPLES = 2  # without noise and masks, only the two signs of zeta differ
NOISE_SAMPLES = 160
MASK_SAMPLES = 320  # more, since each run draws other masks
BASE_MASK_SAMPLES = 640  # of the run that varies T, which enters every exponent
STRONGLY_CONVEX_SAMPLES = 768  # more, since a weighted mean covers few independent steps

# Step sizes times the steps of an experiment. Random entries are costly, so their grid is coarse.
COARSE_GRID = 2.0 ** np.arange(3, 9)
MASK_GRID = COARSE_GRID / 2
FINE_GRID = 2.0 ** np.arange(2, 8, 1 / 4)
START_STEP_SIZES = 2.0 ** np.linspace(-8, 4, 97)  # up to those that are unstable for every method

# Masks limit the step size, which adds a term in 1 / T. On the convex loss, that would bend the
# slopes unless the noise and the differences were this much larger.
CONVEX_SCALE = 1.4

# On strongly convex losses, the step size is this constant / (mu T). A theorem has log T for the
# constant, to forget the start. These runs start at the optimum, so no logarithm bends a slope.
STRONGLY_CONVEX_STEP = {NOISE: 8.0, DRIFT: 4.0}
STRONGLY_CONVEX_ZETA = 1 / 20  # of the experiment's, so that the models stay where f_i is quadratic
MAX_STRONGLY_CONVEX_SPREAD = 0.5  # which keeps every f_i strongly convex


class RowFacts(NamedTuple):
    """What the runs of a row need to know of its theorems."""

    causes: Mapping[tuple[str, str], str]  # by class of losses and term
    is_iid: bool  # whether the theorems assume that all workers have the same data
    has_lag: bool  # whether s and p show in them only through K


class Point(NamedTuple):
    """The values of T, n and the letters at which a training's error is taken."""

    values: Values
    training: Training


class Comparison(NamedTuple):
    """Points that differ in one variable. They give its exponent in each term of `experiment`."""

    experiment: Experiment
    variable: str
    points: tuple[Point, ...]


def comparisons(experiment: Experiment, facts: RowFacts, seed: int) -> Iterator[Comparison]:
    """Yield the comparison for T, for n and for each letter."""
    base = experiment.base
    horizons = tuple(experiment.steps // divisor for divisor in HORIZON_DIVISORS)

    def point(T: int, changes: Values) -> Point:
        values = base | dict(changes)
        run_horizons = horizons if values == base else (T,)
        return Point(values | {"T": T}, _training(experiment, facts, values, run_horizons, seed))

    yield Comparison(experiment, "T", tuple(point(T, {}) for T in horizons))

    # More workers cost more, so their runs are as short as they may be.
    short = min(T for T in horizons if STEPS_PER_WORKER * experiment.workers[-1] <= T)
    yield Comparison(experiment, "n", tuple(point(short, {"n": n}) for n in experiment.workers))

    T = experiment.letter_steps or experiment.steps
    for letter, letter_values in experiment.letters.items():
        workers = experiment.workers_for.get(letter, (FEW_WORKERS, FEW_WORKERS))
        pairs = zip(workers, letter_values, strict=True)
        points = (point(T, {"n": n, letter: value}) for n, value in pairs)
        yield Comparison(experiment, letter, tuple(points))


def _training(
    experiment: Experiment, facts: RowFacts, values: Values, horizons: tuple[int, ...], seed: int
) -> Training:
    blocks = [
        _block(experiment, losses, facts.causes[losses, term], horizons, is_iid=facts.is_iid)
        for losses in experiment.losses
        for term in experiment.terms
    ]
    lead = int(values.get("s", 1))
    mixing_rounds = (lead + 1) / values.get("p", 1)
    return Training(
        variant=experiment.variant(**values),
        workers=int(values["n"]),
        blocks=tuple(blocks),
        horizons=horizons,
        seed=seed,
        lead=lead,
        by_worker=experiment.by_worker,
        pauses=experiment.pauses,
        lag_rounds=round(MIXING_TIMES * mixing_rounds) if facts.has_lag else 0,
        under_mpi=experiment.under_mpi,
    )


def _block(
    experiment: Experiment, losses: str, cause: str, horizons: tuple[int, ...], *, is_iid: bool
) -> Block:
    """Return the entries for one term. No entry has both noise and different data.

    An order without a term of drift must hold on data that differ too, unless it excludes them.
    """
    sigma = experiment.sigma if cause == NOISE else 0.0
    data_differ = cause != NOISE and not is_iid
    zeta = experiment.zeta if data_differ else 0.0
    spread = experiment.spread if data_differ else 0.0

    if experiment.has_strong_masks:
        grid = MASK_GRID
        samples = BASE_MASK_SAMPLES if len(horizons) > 1 else MASK_SAMPLES
    elif cause == NOISE:
        grid = COARSE_GRID
        samples = NOISE_SAMPLES
    else:
        grid = FINE_GRID
        samples = EXACT_SAMPLES
    step_sizes = START_STEP_SIZES if cause == START else grid / experiment.steps

    if losses == CONVEX and experiment.has_strong_masks:
        sigma *= CONVEX_SCALE
        zeta *= CONVEX_SCALE

    if losses == STRONGLY_CONVEX:
        spread = min(spread, MAX_STRONGLY_CONVEX_SPREAD)
    if losses == STRONGLY_CONVEX and cause != START:
        step_sizes = STRONGLY_CONVEX_STEP[cause] / np.array(horizons)
        zeta *= STRONGLY_CONVEX_ZETA
        if samples != EXACT_SAMPLES:
            samples = STRONGLY_CONVEX_SAMPLES
    return Block(losses, cause, tuple(step_sizes.tolist()), samples, sigma, zeta, spread)
