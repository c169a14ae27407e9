"""The problem that a rule is to solve, and many runs of its programs at once.

`Task` gives gradients and gaps, `Choices` draws what is random, and `simulate` runs traced rounds.

Shapes: n workers, S runs, d = p C parameters for p features and C outputs, and m rows in a shard.
"""

from collections.abc import Iterable, Iterator
from copy import copy
from dataclasses import dataclass, replace
from functools import cached_property
from typing import NamedTuple

import numpy as np

from mpiddl_extras.rules.analysis.interpreter import convert_state, execute
from mpiddl_extras.rules.runtime.program import INITIAL_LAYOUT, Operation, Round
from theory.curves.algorithm import Algorithm, Array, Channel
from theory.curves.channels import BatchedChannel
from theory.curves.draws import Draws, StreamId
from theory.curves.gaussian import Linearization
from theory.curves.objective import LinearModel

PERTURBATION = 1e-8  # of each entry, in a run that starts near the optimum
SMALL_GAP = 1e-10  # below it, the difference of two losses has lost too many digits
MAX_PADDING = 1.5  # the largest shard over the mean, up to which all are multiplied at once
EVERY_WORKER = slice(None)


class _Shards(NamedTuple):
    """The data rows of k workers, in arrays that broadcast to these shapes."""

    features: Array  # (k, p, m)
    targets: Array  # (k, 1, m, C)
    weights: Array  # (k, 1, m, 1); 0 for a row of padding


@dataclass(frozen=True)
class Task:
    """A linear model with its minimum.

    A linear term in each f_i multiplies the workers' gradients at the optimum by `heterogeneity`.
    The terms sum to zero, so f, the curvatures and the noise stay the same. With `exact`, gradients
    have no noise.

    A `local` run starts near the optimum, and its vectors are offsets from there. Otherwise a state
    such as the previous model, which starts at zero, would start far from it.
    """

    model: LinearModel
    optimum: Array
    f_star: float
    heterogeneity: float = 1.0
    exact: bool = False
    local: bool = False

    @cached_property
    def shift(self) -> Array:
        """The gradients (n, 1, d) of the linear terms."""
        return (self.heterogeneity - 1) * self.model.local_gradients(self.optimum[None, None])[0]

    @property
    def x_unit(self) -> float:
        """The unit of thresholds on the model; those on gaps are in `model.loss_unit`."""
        return float(np.sqrt(self.model.loss_unit))

    def start(self, draws: Draws) -> Array:
        """Return the initial models (S, d) of S runs."""
        if self.local:
            return draws.rng.normal(0, PERTURBATION * self.x_unit, (draws.runs, self.model.d))
        return np.tile(self.model.x0, (draws.runs, 1))

    def batches(self, draws: Draws, step: int) -> Array:
        """Return the rows (n, S, batch) of every worker's batch number `step`."""
        model = self.model
        workers = np.arange(model.n)
        drawn = draws.batches(workers, np.full(model.n, step), model.sizes, model.batch)
        return model.rows.take(drawn + model.rows.shape[1] * workers[:, None, None])

    def gradients(self, x: Array, rows: Array, workers: slice = EVERY_WORKER) -> Array:
        """Return the gradients of k `workers` at x (k, S, d); `exact` ignores the `rows`."""
        if self.local:
            x = x + self.optimum
        if self.exact:
            gradients = self._exact_gradients(x, workers)
        else:
            gradients = self.model.batch_gradients(x, workers, rows)
        if self.heterogeneity != 1:
            gradients += self.shift[workers]
        return gradients

    def _exact_gradients(self, x: Array, workers: slice) -> Array:
        if self.model.weights.max() <= MAX_PADDING:
            shards = _Shards(*(array[workers] for array in self._shards))
            return self._gradients_on(x, shards)
        pairs = zip(x[:, None], self._unpadded_shards[workers], strict=True)
        return np.concatenate([self._gradients_on(own, shard) for own, shard in pairs])

    def _gradients_on(self, x: Array, shards: _Shards) -> Array:
        """Return the gradients at x (k, S, d) on whole shards.

        Rows are the last axis in memory, since NumPy is slow along a short one, such as runs.
        """
        model = self.model
        k, runs, _ = x.shape
        by_output = k, runs, model.outputs, -1
        matrices = x.reshape(k, runs, -1, model.outputs).mT.reshape(k, runs * model.outputs, -1)

        # g = sum_k weights_k a_k' phi'(a_k X, y_k) + ridge x, over the rows a_k
        outputs = matrices @ shards.features
        slopes = model.dphi(outputs.reshape(by_output).mT, shards.targets)
        slopes *= shards.weights
        sums = slopes.mT.reshape(outputs.shape) @ shards.features.mT
        return sums.reshape(by_output).mT.reshape(x.shape) + model.ridge * x

    @cached_property
    def _shards(self) -> _Shards:
        """The shards of all workers, padded to one size."""
        model = self.model
        distinct = model.features[model.rows[:1] if model.replicated else model.rows].mT.copy()
        features = np.broadcast_to(distinct, (model.n, *distinct.shape[1:]))
        unpadded = np.arange(model.rows.shape[1]) < model.sizes[:, None]
        weights = unpadded * (model.weights / model.sizes)[:, None]
        return _Shards(features, model.targets[model.rows][:, None], weights[:, None, :, None])

    @cached_property
    def _unpadded_shards(self) -> list[_Shards]:
        """The shard of each worker alone. An empty shard has one row with the weight 0."""
        model = self.model
        shards = []
        for padded, size, weight in zip(model.rows, model.sizes, model.weights, strict=True):
            rows = padded[None, :size]
            features = model.features[rows].mT.copy()
            shards.append(_Shards(features, model.targets[rows], weight / size))
        return shards

    def gaps(self, models: Array) -> Array:
        """Return f - f* (S,) at the mean of the workers' `models` (1 or n, S, d)."""
        x = models.mean(axis=0)
        gaps = self.model.loss(x) - self.f_star
        small = gaps < SMALL_GAP * self.model.loss_unit
        if small.any():  # there f is quadratic
            # f - f* = <x - x*, grad f(x)> / 2
            gaps[small] = abs(np.vecdot(x[small] - self.optimum, self.model.gradient(x[small]))) / 2
        return gaps

    def linearization(self, channel: Channel) -> Linearization:
        """Return the closure's gradients and loss, and its compressor of whole vectors."""
        model = self.model
        return Linearization(Algorithm(model.n, ((slice(0, model.d), ()),), uplink=channel), model)

    def constants(self) -> dict[str, Array]:
        """Return the formulas' symbols (d,) by eigenvector of the Hessian at x*."""
        no_spread = np.zeros((1, self.model.d, self.model.d))
        affine = self.linearization(Channel()).gradient(self.optimum[None], no_spread, EVERY_WORKER)
        h, vectors = np.linalg.eigh(affine.jacobian.mean(axis=0))
        gradients = affine.mean + self.shift[:, 0]
        variances = np.diag(vectors.T @ affine.noise.mean(axis=0) @ vectors)
        return {
            "h": h,  # the curvature
            "sigma": np.zeros_like(h) if self.exact else np.sqrt(abs(variances)),
            "zeta": np.sqrt(np.mean((gradients @ vectors) ** 2, axis=0)),  # the heterogeneity
            # mean_i H_i grad f_i(x*), with the workers' Hessians H_i
            "c": np.vecdot(affine.jacobian, gradients[:, None]).mean(axis=0) @ vectors,
            "x_star": (self.optimum - self.model.x0) @ vectors,
        }

    def doubled(self) -> Task:
        """Return the task with every shard twice: f, noise and heterogeneity stay the same.

        The shards follow each other twice, so on a ring each keeps the same neighbours too.
        """
        model = copy(self.model)
        model.n *= 2
        model.shards = [*model.shards] * 2
        model.rows = np.tile(self.model.rows, (2, 1))
        model.sizes = np.tile(model.sizes, 2)
        model.weights = np.tile(model.weights, 2)
        return replace(self, model=model)


class Choices:
    """The batches, coins and samples of workers in S runs. A replay overrides all three."""

    def __init__(self, draws: Draws) -> None:
        self.draws = draws

    def batches(self, task: Task, step: int) -> Array:
        """Return every worker's batch number `step`."""
        return task.batches(self.draws, step)

    def branches(self, branches: Round, number: int) -> Array:
        """Return which of the `branches` of round `number` each run takes, (S,)."""
        thresholds = np.cumsum([branch.probability for branch in branches[:-1]])
        return thresholds.searchsorted(self.draws.rng.random(self.draws.runs))

    def sample(self, n: int, size: int) -> Array:
        """Return the next masks (n, S) of `size` workers."""
        return self.draws.rng.random((n, self.draws.runs)).argsort(axis=0) < size


def simulate(
    rounds: Iterable[Round],
    task: Task,
    draws: Draws,
    choices: Choices | None = None,
    start: Array = None,
) -> Iterator[Array]:
    """Yield the models (1 or n, S, d) of S runs after each round.

    `start` (vectors, 1, d) is a whole state of the first round's program.
    """
    choices = choices or Choices(draws)
    operations = _RandomOperations(task, draws, choices)
    state = task.start(draws)[None]
    layout = INITIAL_LAYOUT

    for number, branches in enumerate(rounds):
        program = branches[0].program
        state = convert_state(program, state, layout)
        if number == 0 and start is not None:
            state = start.repeat(draws.runs, axis=1)
        layout = program.state

        if len(branches) == 1:
            state = execute(program, state, operations.in_round(number))
        else:
            # Each branch that occurs is executed for all runs, and each run keeps its own.
            taken = choices.branches(branches, number)
            before = state
            for index in np.unique(taken):
                in_branch = taken == index
                apply = operations.in_round(number, in_branch)
                after = execute(branches[index].program, before, apply)
                state = np.where(in_branch[:, None], after, state)
        yield state[layout["x"]]


class _RandomOperations:
    """The gradients, samples and compressions of S runs."""

    def __init__(self, task: Task, draws: Draws, choices: Choices) -> None:
        self.task = task
        self.draws = draws
        self.choices = choices
        self.senders: dict[tuple[int, int], BatchedChannel] = {}  # by stream and number of senders
        self.batches = 0
        self.rows: Array = None
        self.mask: Array = None
        self.point: Array = None  # of the last gradient
        self.gradient: Array = None

    def in_round(self, number: int, in_branch: Array = None) -> _RandomOperations:
        """Begin a round. Its k-th compression is message `number` of stream k.

        If it has several branches, only the results of the runs `in_branch` (S,) will be used.
        """
        self.number = number
        self.in_branch = in_branch
        self.stream = 0
        return self

    def __call__(self, step: Operation, v: Array) -> Array:
        """Return the result of an operation on v (1 or n, S, d)."""
        if step.kind == "compress":
            return self._compress(step.option, v)

        # Of the operations that share a batch or a sample, only the first one draws it.
        n = self.task.model.n
        is_new_draw = step.kind == "grad" or step.option.sources[0] in step.terms
        if step.kind == "sample":
            if is_new_draw:
                self.mask = self.choices.sample(n, step.option.size)
            return np.where(self.mask[..., None], v, 0)

        if is_new_draw and not self.task.exact:
            self.rows = self.choices.batches(self.task, self.batches)
            self.batches += 1
        is_repeated = self.task.exact and np.array_equal(v, self.point)  # as in a large batch
        if not is_repeated:
            self.point = v
            points = v if len(v) == n else v.repeat(n, axis=0)
            self.gradient = self._gradients(points)
        return self.gradient

    def _gradients(self, points: Array) -> Array:
        runs = self.in_branch
        if runs is None or self.task.exact:  # another branch may reuse an exact one
            return self.task.gradients(points, self.rows)
        gradients = np.zeros_like(points)
        gradients[:, runs] = self.task.gradients(points[:, runs], self.rows[:, runs])
        return gradients

    def _compress(self, channel: Channel, v: Array) -> Array:
        key = self.stream, len(v)
        if key not in self.senders or self.senders[key].channel is not channel:
            self.senders[key] = BatchedChannel(
                channel, StreamId(0, self.stream), np.arange(len(v)), v[0, 0], self.draws
            )
        self.stream += 1
        self.senders[key].seqs[:] = self.number
        return self.senders[key].send(v)
