"""Run a rule beside the library's simulation of a variant, on the same batches."""

import warnings
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from math import inf, prod
from typing import NamedTuple

import numpy as np

from mpiddl.architecture.scatter import nested_compressors
from mpiddl.arrays import Array
from mpiddl.errors import ConfigurationError
from mpiddl.job import Progress, Run
from mpiddl.layout import Layout
from mpiddl.problems import GRAD_READY, PARAMS_NEEDED, Event
from mpiddl.problems.quadratic import Quadratic
from mpiddl.system.traits import CompressorTraits
from mpiddl.train import simulate
from mpiddl.variant import Variant
from mpiddl_extras.rules.runs.derived.parts import NoRuleError
from mpiddl_extras.rules.runs.derived.writing import SHAPES
from mpiddl_extras.rules.runs.setting import Setting
from mpiddl_extras.rules.runtime.execution import UserRule, run_directly
from mpiddl_extras.rules.runtime.isolation import RuleFunction
from mpiddl_extras.rules.runtime.names import Graphs

TOLERANCE = 1e-9  # of the largest entry; rounding errors are near 1e-15
STEP_SIZE = 0.03  # stable for usual variants, and the default of no recipe
STEADY_ROUNDS = 12  # after the last warm-up
MAX_WORKERS = 16  # that are simulated, unless a graph or a group needs all
MAX_STEPS = 20_000  # of a worker, which take some ten seconds
SIZE = sum(map(prod, SHAPES))


class Differences(NamedTuple):
    """The largest relative differences between two runs."""

    points: float  # at which the workers take their gradients
    models: float  # of the workers, after each round


class _UnequalQuadratics(Quadratic):
    """Noisy losses whose curvatures and optima differ. It keeps the `points` of its gradients."""

    def __init__(self, workers: int) -> None:
        super().__init__("unequal", workers, seed=0, spectrum=[1.0] * SIZE)
        self.layout = Layout(tuple(map(str, SHAPES)), SHAPES)
        rng = np.random.default_rng(0)
        self._start = rng.normal(size=SIZE)
        self._optima = rng.normal(size=(workers, SIZE))
        self._curvatures = rng.uniform(0.1, 1, (workers, SIZE))
        self.points: dict[tuple[int, int], Array] = {}

    def batch(self, worker: int, step: int) -> tuple[int, int]:
        return worker, step

    def gradient(self, x: Array, batch: Array, out: Array) -> Iterator[tuple[Event, int]]:
        worker, step = batch
        layers = range(len(SHAPES))
        yield from ((PARAMS_NEEDED, layer) for layer in layers)
        self.points[worker, step] = x.copy()
        out[...] = self._curvatures[worker] * (x - self._optima[worker]) + self.normal(worker, step)
        yield from ((GRAD_READY, layer) for layer in reversed(layers))


def rounds_to_compare(variant: Variant, workers: int) -> int:
    """Return a number of rounds that passes every warm-up, and every cycle twice."""
    sync = variant.sync
    rounds = STEADY_ROUNDS + 2 * int(sync.staleness)
    rounds += next((t for t in range(MAX_STEPS) if sync.steps(t) == sync.period), MAX_STEPS)
    if hasattr(variant.architecture, "matrices"):
        rounds += 2 * len(variant.architecture.matrices(workers))
    for compressor in nested_compressors(variant.channel.compressor):
        if hasattr(compressor, "stage_starts"):
            rounds += compressor.stage_starts[-1]
        else:
            traits = CompressorTraits(compressor)
            rounds += 2 * (traits.every + traits.messages)
    return rounds


def _checked_run(variant: Variant, workers: int) -> Run:
    rounds = rounds_to_compare(variant, workers)
    if variant.sync.start(rounds) > MAX_STEPS:
        raise NoRuleError(
            f"a simulation of {variant.sync} with {variant.channel} needs over {MAX_STEPS:,} steps "
            "to pass its warm-ups and periods"
        )
    run = Run(variant.with_gamma(), _UnequalQuadratics(workers), rounds, curve=False)
    run.check(run.ranks)
    return run


@np.errstate(all="ignore")
def differences(
    function: RuleFunction, variant: Variant, workers: int, graph: str = "", compressor: str = ""
) -> Differences:
    """Compare a rule with a variant that has the `STEP_SIZE`.

    Raises ConfigurationError if the library would not train the variant on so many workers.
    """
    run = _checked_run(variant, workers)
    if workers > MAX_WORKERS:
        with suppress(ConfigurationError):
            run = _checked_run(variant, MAX_WORKERS)

    library_models = {}

    def keep(progress: Progress) -> None:
        library_models[progress.rank, progress.round] = progress.x.copy()

    with warnings.catch_warnings(action="ignore"):  # advice on a model that is not the user's
        simulate(run, callback=keep)

    problem = _UnequalQuadratics(run.problem.workers)
    rule = UserRule(function, Graphs(graph), str, SIZE, default_compressor=compressor)
    results = run_directly(rule, Setting(problem, STEP_SIZE).workload, STEP_SIZE)
    models: dict[tuple[int, int], Array] = {}
    # The library's last round differs: it also applies what is still in flight.
    for number, result in enumerate(islice(results, run.rounds - 1), 1):
        models |= {(rank, number): x for rank, x in enumerate(result.models)}

    assert isinstance(run.problem, _UnequalQuadratics)
    return Differences(
        points=_difference(problem.points, run.problem.points),
        models=_difference(models, library_models),
    )


def _difference(own: dict[tuple[int, int], Array], library: dict[tuple[int, int], Array]) -> float:
    if not own or not own.keys() <= library.keys():
        return inf
    errors = [abs(x - library[key]).max() / abs(library[key]).max() for key, x in own.items()]
    return float(np.max(errors)) if np.isfinite(errors).all() else inf
