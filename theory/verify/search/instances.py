"""Turn a point of the search into a trial that can be run.

The search moves among `Point`s, which are short descriptions such as "8 workers, period 4, no
noise, and one worker's data differ". `instance_at` builds what a point describes, in three parts:

1. The algorithm: the theorem's setting, with the point's graph, compressor and so on.
2. The number of steps. The statement is about the first T, but the run may need more, to finish a
   round or to record the models at T.
3. The problem. An error has three sources: the start, the noise and the differences between the
   workers' data. The point gives the size of each, in a common unit. The objectives are piecewise
   quadratic or least squares, so that constants such as L are computed and not estimated.

The step size is chosen later, since its limit depends on those constants. A point that describes
no valid trial raises `Inadmissible`, and the search passes over it.
"""

from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from enum import IntEnum, auto
from functools import cache
from math import ceil, sqrt
from statistics import mode
from typing import Any, NamedTuple

import numpy as np
import sympy as sp
from numpy.typing import NDArray

from theory.common import choices
from theory.proof.setting import ProofSetting
from theory.statement import Assumption
from theory.testbed import Floats, LeastSquares, Problem, algorithms
from theory.testbed.compressor_constants import error_constants
from theory.testbed.draws import Draws
from theory.testbed.recursions.compressed import RANDOM_COMPRESSORS
from theory.testbed.trial import Trial
from theory.testbed.weights import WeightedProblem
from theory.theorem import Theorem
from theory.verify.measures import is_average
from theory.verify.search.problems import (
    CONSTANT,
    PiecewiseQuadratic,
    Profile,
    WeightedPiecewiseQuadratic,
)
from theory.verify.search.space import Point

# With any of these parameters or fields, even the algorithms below give workers different models.
_SEPARATE_MODELS = {"H", "s", "topology", "gossip"}
_WITH_ONE_MODEL = (
    algorithms.Synchronous,
    algorithms.MeanGradient,
    algorithms.DoubleSqueeze,
    algorithms.Server,
    algorithms.StaleViews,
)


class Stage(IntEnum):
    """What an instance is tested for, in order."""

    CONSTRUCTION = auto()
    SIZE = auto()
    HYPOTHESES = auto()
    STATEMENT = auto()


class Obstacle(NamedTuple):
    """Why an instance is passed over."""

    stage: Stage
    reason: str


class Inadmissible(Exception):
    """The statement says nothing about an instance, or the search cannot evaluate it there."""

    def __init__(self, reason: str, stage: Stage = Stage.STATEMENT) -> None:
        super().__init__(reason)
        self.obstacle = Obstacle(stage, reason)


@contextmanager
def inadmissible_on_error(stage: Stage = Stage.STATEMENT) -> Iterator[None]:
    """Pass over an instance that has no such graph or recursion, or no value for a formula."""
    try:
        yield
    except (ValueError, TypeError, ArithmeticError) as error:  # TypeError: a complex number
        raise Inadmissible(str(error) or "a formula has no value", stage) from None


def main_obstacle(obstacles: Collection[Obstacle]) -> Obstacle:
    """Return the commonest obstacle among the instances that got furthest."""
    last = max(obstacle.stage for obstacle in obstacles)
    return mode(obstacle for obstacle in obstacles if obstacle.stage == last)


@dataclass(frozen=True, kw_only=True)
class FreshDraws(Draws):
    """New random numbers at every call. Runs that only average all start from `models`."""

    rng: np.random.Generator
    models: Floats

    def gradients(self, seed: int, oracle: Problem, steps: int, workers: int) -> NDArray[Any]:
        """Return the noise or the sample of every gradient, (steps, workers, ...)."""
        return oracle.draws(self.rng, steps, workers)

    def starts(self, seed: int, n: int, d: int) -> Floats:
        """Return the starting points, (n, d)."""
        return self.models

    def messages(self, seed: int, steps: int, senders: int, d: int) -> Floats:
        """Return the compressors' uniform numbers, (steps, senders, d)."""
        return self.rng.random((steps, senders, d))


@dataclass(frozen=True, kw_only=True)
class Instance(Trial):
    """A trial on `objective`. The statement is about its first `horizon` steps."""

    objective: Problem
    horizon: int
    models: Floats  # (n, d), if the workers start apart
    length: float  # the size of the largest source of error, as a distance

    def oracle(self) -> Problem:
        """Return the problem."""
        if isinstance(weighted := self.with_weights(self.objective), WeightedProblem):
            return WeightedPiecewiseQuadratic.of(self.objective, weighted.order)
        return self.objective

    @property
    def seed_range(self) -> Sequence[int]:
        """The seeds of the schedules. All runs have one arrival order, with known delays."""
        is_pairwise = isinstance(self.algorithm, algorithms.Pairwise)
        return super().seed_range if is_pairwise else [0] * self.seeds

    @property
    def is_random(self) -> bool:
        """Whether two runs can differ."""
        problem = self.objective
        return (
            not isinstance(problem, PiecewiseQuadratic)
            or (problem.sigma2 > 0 and problem.distribution != CONSTANT)
            or (self.compressor in RANDOM_COMPRESSORS and self.compressor_error > 0)
            or (isinstance(self.algorithm, algorithms.Pairwise) and self.n > 1)
        )

    @property
    def compressor_error(self) -> float:
        """The omega of an unbiased compressor."""
        return compressor_constants(self.compressor, self.k, self.objective.d)["omega"]


@cache
def compressor_constants(name: str, k: int, d: int) -> dict[str, float]:
    """Return delta or omega, if the compressor has a proved one."""
    return {} if name in ("damped", choices.AMPLIFIED_TOP_K) else error_constants(name, k, d)


def instance_at(point: Point, theorem: Theorem, setting: ProofSetting) -> Instance:
    """Return the instance, as yet without a step size."""
    fields = _algorithm(point, setting)
    horizon, steps = _steps(point, theorem, fields)

    # A clipping threshold sets the unit of the gradients, so that they lie on both sides of it.
    unit = point.scale * (fields["clip"] / point.L if fields.get("clip") else 1)
    length = unit * max(point.start, point.noise, point.heterogeneity)
    if not length:
        raise Inadmissible("nothing moves", Stage.CONSTRUCTION)
    direction = np.ones(point.d) if point.direction == "diagonal" else np.eye(point.d)[-1]
    start = direction * (unit * point.start / sqrt(direction.sum()))

    # On an asynchronous server, all workers share one objective.
    on_server = isinstance(setting.algorithm, algorithms.Server | algorithms.StaleViews)
    pattern = _pattern(point.pattern, 1 if on_server else point.n, point.d)
    if fields.pop("problem", None):
        objective: Problem = _least_squares(point, len(pattern), start, unit)
    else:
        separate = bool(_SEPARATE_MODELS & {*setting.parameters, *setting.trial_fields})
        separate |= not isinstance(setting.algorithm, _WITH_ONE_MODEL)
        each_smooth = separate or Assumption.EACH_CONVEX in theorem.assumes
        objective = _piecewise(
            point, pattern, start, unit, each_smooth=each_smooth, each_strongly_convex=separate
        )
    return Instance(
        theorem=theorem.name,
        problem="search",
        n=point.n,
        T=steps,
        objective=objective,
        horizon=horizon,
        models=start + unit * point.heterogeneity * pattern,
        length=length,
        **fields,
    )


def _algorithm(point: Point, setting: ProofSetting) -> dict[str, Any]:
    """Return the fields of the trial that select and configure its recursion."""
    chosen = dict(setting.trial_fields)
    if point.graph:
        _, separator, damping = chosen["topology"].partition(",gamma=")
        # The damping of compressed gossip is its consensus step size.
        keeps_damping = isinstance(setting.algorithm, algorithms.Choco | algorithms.DCD)
        chosen["topology"] = point.graph + (separator + damping) * keeps_damping
    if point.damping != 1:
        chosen["topology"] += f",gamma={point.damping}"
    if point.compressor:
        chosen |= {"compressor": point.compressor, "k": max(1, int(point.density * point.d))}
    if point.compressor and isinstance(setting.algorithm, algorithms.DoubleSqueeze):
        chosen["algorithm"] = algorithms.DoubleSqueeze(max(1, int(point.server_density * point.d)))
    if point.shared_masks:
        chosen["masks"] = "shared"
    if point.shared_noise:
        chosen["noise"] = "shared"
    if point.speeds:
        chosen["speeds"] = point.speeds

    # The constants of a schedule of step sizes are placeholders, like the step size.
    values = point._asdict() | {"a": 1.0, "G2": 1.0, choices.DISTANCE_BOUND: 1.0}
    values[choices.NUM_WORKERS] = point.n
    values |= compressor_constants(
        chosen.get("compressor", "identity"), chosen.get("k", 0), point.d
    )
    if "omega" in setting.parameters and "omega" not in values:
        raise Inadmissible("its compressor has no omega", Stage.CONSTRUCTION)
    return setting.fields_at(values, chosen)


@cache
def _has_whole_rounds(conditions: tuple[sp.Rel, ...]) -> bool:
    return bool(sp.Tuple(*conditions).has(sp.Mod))


def _steps(point: Point, theorem: Theorem, fields: dict[str, Any]) -> tuple[int, int]:
    """Return the statement's T, and the steps to run so that the models at T are recorded."""
    algorithm = fields.get("algorithm", algorithms.Synchronous())
    is_weighted = isinstance(algorithm, algorithms.StaleGossip)
    # Where a step is one gradient and each worker takes equally many, a round has n steps.
    by_clocks = algorithm.by_clocks or fields.get("as_implemented", False)
    period = fields.get("H", 1) * (point.n if by_clocks else 1)

    horizon = round(point.T * point.lag) if point.in_lags else point.T
    if by_clocks or _has_whole_rounds(tuple(theorem.conditions)):
        horizon = period * ceil(horizon / period)
    further = fields.get("delay", 0) + (0 if is_average(theorem.measure) else 1)
    steps = period * ceil((horizon + further) / period)
    if is_weighted and steps != horizon:
        raise Inadmissible(
            "the weights are known only for averages over a whole run", Stage.CONSTRUCTION
        )

    warmup = fields.get("warmup", 0)
    return warmup + horizon, warmup + steps


@cache
def _pattern(name: str, n: int, d: int) -> Floats:
    """Return how the workers differ: n vectors with the sum 0 and, if n > 1, the mean square 1."""
    workers = np.arange(n)
    if name == "irregular":
        vectors = np.sin(np.outer(workers + 1, np.arange(d) + 1) ** 2)
    else:
        groups = {
            "halves": workers < n / 2,
            "alternating": workers % 2 == 0,
            "outlier": workers < 1,
        }
        vectors = np.outer(groups[name], np.ones(d))
    vectors = vectors - vectors.mean(axis=0)
    return np.asarray(vectors / (sqrt(np.vdot(vectors, vectors) / n) or 1))


@cache
def _spectrum(condition: float, d: int) -> Floats:
    return np.asarray(np.geomspace(1, 1 / condition, d), dtype=np.float64)


def _piecewise(
    point: Point,
    pattern: Floats,
    start: Floats,
    unit: float,
    *,
    each_smooth: bool,
    each_strongly_convex: bool,
) -> PiecewiseQuadratic:
    """Return the problem; the keywords say whether L and mu hold for every f_i, or only for f."""
    weights = np.where(pattern < 0, point.contrast, 1.0)
    curvatures = weights * (point.L * _spectrum(point.condition, point.d))
    of_mean = curvatures.sum(axis=0) / len(pattern)
    if of_mean.min() <= 0:
        raise Inadmissible("f has no minimum", Stage.CONSTRUCTION)

    length = unit * max(point.start, point.noise, point.heterogeneity)
    profile = Profile(
        left=min(1.0, point.asymmetry),
        right=min(1.0, 1 / point.asymmetry),
        width=point.width * length / sqrt(point.d),
        tail=point.tail,
    )
    flattest = min(profile.left, profile.right) * max(0.0, profile.tail)
    return PiecewiseQuadratic(
        n=len(pattern),
        d=point.d,
        L=float(np.abs(curvatures if each_smooth else of_mean).max()),
        mu=float((curvatures if each_strongly_convex else of_mean).min()) * flattest,
        profile=profile,
        a=curvatures,
        b=point.L * unit * point.heterogeneity * pattern,
        start=start,
        sigma2=(point.L * unit * point.noise) ** 2,
        distribution=point.distribution,
    )


def _least_squares(point: Point, n: int, optimum: Floats, unit: float) -> LeastSquares:
    """Return a long and a short row along each axis, each twice, with opposite residuals."""
    axes = np.diag(np.sqrt(point.L * _spectrum(point.condition, point.d)))
    rows = np.vstack([axes, sqrt(point.contrast) * axes] * 2)
    residuals = np.repeat([1, -1], len(rows) // 2) * sqrt(point.L) * unit * point.noise
    smoothness = float((rows**2).mean(axis=0).max())
    return LeastSquares(n, point.d, smoothness, rows, rows @ optimum + residuals)
