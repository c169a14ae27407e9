"""The MPI runs on which the scaling laws of `theory.curves.laws` are measured; all ranks.

A law says how an error grows with one variable, such as the period H of local SGD. The error is
mostly the perturbation P = mean |x_i - v|^2. Here x_i is where worker i takes its gradient, and the
virtual iterate v is the model that would result if all gradients were applied at once and in full.

A run starts at the optimum and trains many independent models, so that one sequence of messages
gives many samples. `bench.laws.judging` plans the runs and judges them.
"""

import warnings
from collections.abc import Callable, Iterator, Sequence
from copy import copy
from dataclasses import dataclass
from functools import cache, partial
from typing import TYPE_CHECKING, Any

import numpy as np

from bench.harness.interleaving import run_interleaved
from bench.harness.runner import release_memory
from bench.harness.wrappers import ProblemWrapper
from bench.inputs.memory import LAW_GROUP_BYTES
from bench.output.console import Progress
from bench.predictions.adapters import objective_of
from bench.predictions.tables import ProblemTable
from mpiddl.architecture.excess import TrafficWarning
from mpiddl.arrays import Array
from mpiddl.comm.collectives import naive_sum
from mpiddl.comm.engine import Engine, Task
from mpiddl.layout import Layout
from mpiddl.problems import GRAD_READY, PARAMS_NEEDED, Event, Problem
from mpiddl.synchronization import rounds_in
from mpiddl.system.validation import ConvergenceWarning
from mpiddl.train import Run, rank_program
from mpiddl.variant import Variant
from theory.curves.objective import Objective

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator

VECTORS_TO_TRAIN = 12  # about so many copies of a model are in the library's buffers and messages


@dataclass(frozen=True)
class LawRun:
    """One point of a law: a run that trains independent models side by side.

    It measures the perturbation P, averaged over the steps after the first `burn_in`, or with
    `measures_gap` the final f - f*.
    """

    variant: str
    workers: int
    steps: int
    num_models: int
    step_size: float
    burn_in: int
    x0: Array  # the optimum
    variable_value: float  # of the law's variable, such as the period H
    predicted: float
    measures_gap: bool = False

    @property
    def nbytes(self) -> int:
        """About how much memory each worker needs."""
        logged = 0 if self.measures_gap else 2 * self.steps - self.burn_in
        return int((logged + VECTORS_TO_TRAIN) * self.num_models * self.x0.nbytes)


class IndependentModels(ProblemWrapper):
    """Independent models of a linear problem, which log their points and gradients.

    The models divide one large batch that the library draws. With `layerwise`, each is one layer.
    """

    def __init__(self, inner: Any, model: Any, run: LawRun) -> None:
        inner = copy(inner)  # other runs have other batch sizes
        super().__init__(inner)
        self.model = model
        self.run = run
        self.points = list[Array]()  # x - x0 at each step after the burn-in, (models, d)
        logged_steps = 0 if run.measures_gap else run.steps
        self.gradients = np.zeros((logged_steps, run.num_models, run.x0.size))
        self.step = 0

        # To the library, all models together are one long vector with one large batch.
        inner._batch_size *= run.num_models
        layers = run.num_models if run.variant.endswith("layerwise") else 1
        shape = (run.x0.size * run.num_models // layers,)
        self.layout = Layout(tuple(f"copy {k}" for k in range(layers)), (shape,) * layers)

    def start(self) -> Array:
        """Return the concatenated initial models."""
        return np.tile(self.run.x0, self.run.num_models)

    def batch(self, worker: int, step: int) -> Any:
        """Return the worker and its rows (1, models, batch); an empty shard has weight zero."""
        rows = self.inner.batch(worker, step).rows
        return np.array([worker]), np.resize(rows, (1, self.run.num_models, self.model.batch))

    def gradient(self, x: Array, batch: Any, out: Array) -> Iterator[tuple[Event, int]]:
        """Write all models' gradients to `out`; yield the events of a forward and backward pass."""
        layers = range(len(self.layout.names))
        yield from ((PARAMS_NEEDED, layer) for layer in layers)
        points = x.reshape(1, self.run.num_models, -1)
        workers, rows = batch
        gradients = self.model.batch_gradients(points, workers, rows)
        out[...] = gradients.ravel()
        if self.step < len(self.gradients):
            if self.step >= self.run.burn_in:
                self.points.append(points[0] - self.run.x0)
            self.gradients[self.step] = gradients[0]
            self.step += 1
        yield from ((GRAD_READY, layer) for layer in reversed(layers))


@np.errstate(all="ignore")  # a faulty library may diverge
def run_law(
    comm: MPICommunicator,
    table: ProblemTable,
    runs: Sequence[LawRun],
    progress: Progress | None = None,
) -> list[Array]:
    """Train `runs`; return each one's values by model on rank 0; collective."""

    @cache
    def divided_among(workers: int) -> tuple[Problem, Objective]:
        problem = table.new_problem(workers)
        return problem, objective_of(problem)

    def problem_of(run: LawRun) -> IndependentModels:
        return IndependentModels(*divided_among(run.workers), run)

    values = []
    release_memory()
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", TrafficWarning)
        warnings.simplefilter("ignore", ConvergenceWarning)
        for group in _groups(runs):
            programs = [partial(_train, problem_of, run) for run in group]
            values += run_interleaved(comm, programs, progress)
            release_memory()
    return values


def _groups(runs: Sequence[LawRun]) -> list[list[LawRun]]:
    """Divide `runs`, in their order, into groups that fit `LAW_GROUP_BYTES`."""
    groups = list[list[LawRun]]()
    for run in runs:
        if not groups or sum(one.nbytes for one in (*groups[-1], run)) > LAW_GROUP_BYTES:
            groups.append([])
        groups[-1].append(run)
    return groups


def _train(
    problem_of: Callable[[LawRun], IndependentModels],
    run: LawRun,
    comm: MPICommunicator,
    engine: Engine,
) -> Task[Array]:
    """Train on the first `run.workers` ranks; return each model's P or final gap on rank 0."""
    if comm.rank >= run.workers:
        return None
    comm.size = run.workers  # affects no other run: each has its own view of the communicator

    variant = Variant.parse(f"{run.variant} / sgd:{run.step_size!r}")
    problem = problem_of(run)
    job = Run(variant, problem, rounds_in(variant.sync, run.steps), curve=False)
    result = yield from rank_program(job, comm, engine)
    if run.measures_gap:
        loss = problem.model.loss
        final = result.x.reshape(run.num_models, -1)
        return None if comm.rank else loss(final) - loss(run.x0[None])

    # The virtual iterate takes the mean of all workers' gradient steps.
    # That is v_t - x0 = -gam sum_{s < t} mean_i g_i(s).
    updates = problem.gradients[: problem.step]
    updates *= -run.step_size / run.workers
    yield from naive_sum(comm.uncounted(), updates.reshape(-1))

    # P = mean over steps t and workers i of |x_i(t) - v_t|^2. One step fits in the cache.
    virtual = updates[: run.burn_in].sum(axis=0)
    distances = []
    for point, update in zip(problem.points, updates[run.burn_in :], strict=True):
        offset = point - virtual
        distances.append(np.vecdot(offset, offset))
        virtual += update
    mean_distances = np.mean(distances, axis=0)
    yield from naive_sum(comm.uncounted(), mean_distances)
    return mean_distances / run.workers
