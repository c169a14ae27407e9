"""The problem, the step size and the length of a run, from the words of the command."""

from collections.abc import Callable, Sequence
from copy import copy
from dataclasses import dataclass, replace
from functools import cached_property, lru_cache, partial
from hashlib import sha256
from typing import Any

import numpy as np

from bench.harness.variants import STEP_SIZE_GRIDS
from bench.inputs.dataset import Dataset
from bench.options.arguments import PENALTY_WEIGHTS
from bench.options.arguments import Shards as Shards
from bench.options.values import MAX_SEEDS, MAX_STEPS
from bench.predictions import tables
from bench.predictions.adapters import objective_of
from mpiddl.arrays import Array
from mpiddl.compression import Shapes
from mpiddl.errors import ConfigurationError
from mpiddl.problems import Problem, problems
from mpiddl.problems.attributes import require_attributes
from mpiddl.problems.finite_sum import FiniteSum
from mpiddl.problems.penalty import PENALTIES
from mpiddl.problems.quadratic import Quadratic
from mpiddl.problems.sampling import SampledProblem
from mpiddl.problems.sharding import DIRICHLET
from mpiddl.registry import unknown_message
from mpiddl.system.validation import require_number
from mpiddl_extras.rules.analysis.quadratic import QuadraticTask
from mpiddl_extras.rules.analysis.task import Choices, Task
from mpiddl_extras.rules.runs.choices import FULL_BATCH
from mpiddl_extras.rules.runs.metrics import Metric, unpredicted_task
from mpiddl_extras.rules.runtime.arrays import vector
from mpiddl_extras.rules.runtime.execution import is_one_model
from mpiddl_extras.rules.runtime.program import Round
from mpiddl_extras.rules.runtime.staleness import repeated_delays
from mpiddl_extras.rules.runtime.worker import CHOICES_STREAM, Workload
from theory.curves.draws import Draws
from theory.curves.objective import LinearModel
from theory.curves.prediction import default_step_size

STEPS = 128  # gradients per worker in a run, by default
WORKERS = 4
RELATIVE_STEP_SIZE = 0.1  # in units of 1 / L, on a problem of which nothing else is known
CACHED_BATCHES = 1024  # of all workers, of which one may be a round ahead of the others
KEPT_ENTRIES = 1 << 22  # in a linear model's batches, which take longer to draw than to use
MAX_QUADRATIC_SIZE = 1000  # parameters; its task holds a square matrix
RUNS_PER_SEED = 2 * MAX_SEEDS  # those of the search, and those that are reported


@dataclass(frozen=True)
class Setting:
    """What all rules of an analysis share. `heterogeneity` is that of `Task`.

    A comparison measures the `metric`, and tunes for the `cost`. Another `seed` gives other coins,
    samples and compressions; the problem has its own seed, for shards and batches. `rank_by` and
    `weighting` are those of `compare_rules`.
    """

    problem: Problem
    step_size: float
    steps: int = STEPS
    heterogeneity: float = 1.0
    metric: str = "gap"
    cost: str = "steps"
    seed: int = 0
    rank_by: str = "target"
    weighting: str = "loss"

    @cached_property
    def task(self) -> Task | None:
        """The problem as a linear model whose curves can be predicted, if it is one."""
        task = task_of(self.problem)
        if (exact := self._unpredicted_task) and exact.optimum is not None:
            task = Task(exact.model, exact.optimum, exact.f_star, exact=True)
        return task and replace(task, heterogeneity=self.heterogeneity)

    @cached_property
    def traced_task(self) -> Task | None:
        """The problem as a linear model on which a trace can run, if it is one."""
        if task := self._unpredicted_task:
            return replace(task, heterogeneity=self.heterogeneity)
        return self.task

    @cached_property
    def _unpredicted_task(self) -> Task | None:
        return unpredicted_task(self.problem)

    @cached_property
    def shard_weights(self) -> Array:
        """The size of each worker's shard over the mean size, (n,)."""
        if isinstance(self.problem, SampledProblem):
            return np.array(self.problem._shards.weights)
        return np.ones(self.problem.workers)

    @cached_property
    def worker_weights(self) -> Array:
        """The weights (n,) of `worker.mean` and `worker.sum`; None if they are equal."""
        is_weighted = self.weighting == "average" and np.ptp(self.shard_weights) > 0
        return self.shard_weights if is_weighted else None

    def mean_over_workers(self, values: Array) -> Array:
        """Return the mean along the first axis, as `worker.mean` takes it."""
        if self.worker_weights is None:
            return values.mean(axis=0)
        weights = self.worker_weights.astype(values.dtype)
        if is_one_model(values):  # the same sum, without n products in memory
            return sum(map(np.multiply, weights, values)) / weights.sum()
        return np.average(values, axis=0, weights=weights)

    @property
    def has_full_batches(self) -> bool:
        """Whether every gradient takes the worker's whole shard."""
        return isinstance(self.problem, FiniteSum) and self.problem._batch_size is None

    @cached_property
    def measure(self) -> Metric:
        """The metric on this problem."""
        return Metric(self.metric, self.problem, self.traced_task)

    def seed_of(self, run: int) -> int:
        """Return a number that no other run has, with this `seed` or another."""
        return self.seed * RUNS_PER_SEED + run

    @property
    def fingerprint(self) -> bytes:
        """A hash of the initial model, which all ranks must share."""
        return sha256(self.workload.x0.tobytes()).digest()

    @cached_property
    def initial_gap(self) -> float:
        """The gap of the initial model."""
        return float(self.measure.gaps(self.workload.x0[None])[0])

    @cached_property
    def workload(self) -> Workload:
        """The problem with the library's own batches and gradients."""
        return self.workload_of(0)

    @cached_property
    def batch(self) -> Callable[[int, int, int], Any]:
        """The batch of a run, rank and step. Each run takes its own range of the problem's."""
        problem = self.problem
        if isinstance(problem, SampledProblem) and self.worker_weights is not None:
            problem = copy(problem)  # whose batches give each worker its own mean loss
            problem._shards = replace(problem._shards, weights=(1.0,) * problem.workers)

        # A loader reaches a batch only by drawing all before it.
        stride = 2 * (self.steps if hasattr(problem, "begin") else MAX_STEPS)
        task = self.traced_task
        kept = KEPT_ENTRIES // (task.model.batch + task.model.d) if task else 0
        return lru_cache(kept)(lambda run, rank, step: problem.batch(rank, run * stride + step))

    def workload_of(self, run: int) -> Workload:
        """Return one of several independent runs."""
        problem = self.problem
        shift = None
        if self.task and self.heterogeneity != 1:
            shift = self.task.shift - replace(self.task, heterogeneity=1).shift

        # All workers share these, since each copy of a PyTorch module holds on to its last pair.
        x = problem.start().copy()
        out = np.empty_like(x)

        def gradients(rank: int, step: int, points: Sequence[Array]) -> list[Array]:
            batch = self.batch(run, rank, step)
            results = []
            for point in points:
                x[...] = point
                for _ in problem.gradient(x, batch, out):
                    pass
                results.append(vector(out))
            return results if shift is None else results + shift[rank]

        begin = getattr(problem, "begin", None)  # which a problem has if its workers keep state
        return Workload(
            n=problem.workers,
            x0=problem.start(),
            shapes=problem.layout.layer_shapes(slice(0, problem.layout.size)),
            gradients=gradients,
            seed=problem.seed + self.seed_of(run),
            begin=partial(begin, overlap=False) if begin else None,
            delays=repeated_delays(getattr(problem, "fixed_delays", ())),
            worker_weights=self.worker_weights,
            needs_every_step=getattr(problem, "needs_every_step", lambda rank: begin is not None),
        )


class LibraryChoices(Choices):
    """Gives a trace the batches and coins of `runs` of a setting. `taken` has the last branches."""

    def __init__(self, draws: Draws, setting: Setting, runs: Sequence[int]) -> None:
        super().__init__(draws)
        self.batch = setting.batch
        self.runs = runs
        seeds = (setting.problem.seed + setting.seed_of(run) for run in runs)
        self._generators = [np.random.default_rng((seed, CHOICES_STREAM)) for seed in seeds]
        self.taken: Array = None

    def branches(self, branches: Round, number: int) -> Array:
        """Toss each run's coins in turn, as its workers would."""
        self.taken = np.array([_toss(branches, generator) for generator in self._generators])
        return self.taken

    def batches(self, task: Task, step: int) -> Array:
        """Return every worker's batch number `step`."""
        drawn = [[self.batch(run, rank, step) for run in self.runs] for rank in range(task.model.n)]
        if isinstance(task, QuadraticTask):
            return drawn - task.offsets
        no_rows = np.zeros(task.model.batch, int)  # of an empty shard, which has the weight 0
        by_worker = []
        for by_run in drawn:
            by_worker.append([rows if rows.size else no_rows for rows, *_ in by_run])
        return np.array(by_worker)


def _toss(branches: Round, generator: np.random.Generator) -> int:
    """Return the index of the branch that the generator's next numbers select."""
    left = list(branches)
    coin = 0
    while len(left) > 1:
        heads = sum(branch.probability for branch in left if branch.coins[coin])
        shows = generator.random() < heads / sum(branch.probability for branch in left)
        left = [branch for branch in left if branch.coins[coin] == shows]
        coin += 1
    return branches.index(left[0])


def default_workers(sharding: object) -> int:
    """Return the number of simulated workers if none is given."""
    return len(sharding) if isinstance(sharding, list | tuple | np.ndarray) else WORKERS


def chosen_options(
    source: str | Dataset,
    workers: int,
    sharding: str | Shards | None,
    batch: int | str | None,
    ridge: float | None = None,
    penalty: str | None = None,
) -> dict[str, object]:
    """Return the options of the problem: its sharding, batch size and penalty."""
    if isinstance(sharding, str) and not sharding.startswith(DIRICHLET):
        if sharding not in tables.SHARDINGS:
            known = [*tables.SHARDINGS, f"{DIRICHLET}:0.5"]
            raise ConfigurationError(unknown_message("sharding", sharding, known))
        options = _named_sharding(source, workers, sharding)
    elif sharding is None:
        options = tables.problem_options(source, workers, None)
    else:
        options = tables.problem_options(source, workers, "iid") | {"sharding": sharding}

    if batch is not None:
        options["batch"] = None if batch == FULL_BATCH else batch
    if ridge is not None or penalty is not None:
        options |= _penalty_options(source, ridge, penalty or "ridge")
    return options


def _named_sharding(source: str | Dataset, workers: int, sharding: str) -> dict[str, object]:
    """Return the options for a sharding. A user's factory may take its name, but not `sort`."""
    try:
        return tables.problem_options(source, workers, sharding)
    except ConfigurationError:
        if isinstance(source, str) and "sharding" in problems.parameters(source):
            return {"sharding": sharding}
        raise


def _penalty_options(source: str | Dataset, ridge: float | None, penalty: str) -> dict[str, object]:
    if penalty not in PENALTIES:
        raise ConfigurationError(unknown_message("penalty", str(penalty), PENALTIES))
    weight = PENALTY_WEIGHTS[penalty] if ridge is None else require_number("ridge", ridge)
    if weight and penalty == "none":
        raise ConfigurationError("the penalty none has no weight: leave out ridge")

    options: dict[str, object] = {"lam": weight, "penalty": penalty}
    if not weight:
        options = {"penalty": "none"}
    elif penalty == "ridge":
        options = {"lam": weight}

    # Only building the problem shows whether it takes these options.
    try:
        tables.build_problem(source, 1, 0, **options)
    except ConfigurationError, TypeError:
        raise ConfigurationError(
            f"the penalty of {getattr(source, 'name', source)} cannot be set: leave out ridge and "
            "penalty, or choose a data file or a problem such as breast_cancer"
        ) from None
    return options


def task_of(problem: Problem) -> Task | None:
    """Return a convex linear model or quadratic in float64 with its minimum; else None."""
    require_attributes(problem, ["dtype"])
    if problem.dtype != float:
        return None
    if type(problem) is Quadratic and problem.layout.size <= MAX_QUADRATIC_SIZE:
        return _quadratic_task(problem)
    model = objective_of(problem)
    if not isinstance(model, LinearModel) or problem.optimum is None:
        return None
    return Task(model, problem.optimum, problem.loss(problem.optimum))


def _quadratic_task(problem: Quadratic) -> Task | None:
    if (optimum := problem.optimum) is None:
        return None
    return QuadraticTask.of(
        spectrum=problem.full_gradient(optimum + 1),
        offsets=np.array([[problem.full_gradient(optimum, i)] for i in range(problem.workers)]),
        variance=problem.noise2(optimum) / optimum.size,
        x0=problem.start(),
    )


def usual_step_size(problem: Problem) -> float:
    """Return the step size of an analysis that is given none."""
    task = task_of(problem)
    if task and not isinstance(task, QuadraticTask):
        margin = 2 if task.model.kind == "least_squares" else 1  # its gradients are unbounded
        step_size = default_step_size(task.model, task.optimum) / margin
    elif problem.name in STEP_SIZE_GRIDS:
        step_size = STEP_SIZE_GRIDS[problem.name][0]
    else:
        smoothness = problem.constants.L if hasattr(problem, "constants") else None
        step_size = RELATIVE_STEP_SIZE / (smoothness or 1)
    return float(f"{step_size:.2g}")


def task_workload(task: Task, shapes: Shapes, *seed: int) -> Workload:
    """Return an independent run of `task`."""
    draws = Draws(1, *seed)
    batches = lru_cache(CACHED_BATCHES)(partial(task.batches, draws))

    def gradients(rank: int, step: int, points: Sequence[Array]) -> Array:
        own = slice(rank, rank + 1)
        rows = None if task.exact else batches(step)[own]
        return task.gradients(np.array([points]), rows, own)[0]

    return Workload(task.model.n, task.start(draws)[0], shapes, gradients, draws.seeds[0])
