"""Repeat an experiment with the NumPy reference, and log the losses as the user's script does.

Runs come in groups. A group shares what a script may keep for all its seeds: the split of the rows,
a random start, and the order in which asynchronous updates arrive.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from itertools import batched
from typing import NamedTuple

import numpy as np

from bench.experiment.batches import Batches
from bench.experiment.description import Experiment
from bench.harness.jobs import Job
from bench.harness.runner import simulate_job
from bench.options.values import FULL_BATCH
from bench.predictions.adapters import order_of
from mpiddl.arrays import Array
from mpiddl.system.validation import require_at_most
from theory.curves.algorithm import Algorithm
from theory.curves.draws import Draws
from theory.curves.recursion import iterate

GROUPS = 48
RUNS_PER_GROUP = 4
FIRST_SEED = 1 << 20  # far from the seeds that a script would take
MAX_STEPS = 20_000
MAX_WORK = 10**9  # of one run: parameters times the rows of all its gradients and logged losses
MAX_STEP_ENTRIES = 2 * 10**7  # that one run holds in a step
CACHED_ENTRIES = 1 << 18  # runs are computed together as far as they fit the processor's cache
GROUPS_PER_ORDER = 4  # at most; simulating an asynchronous order takes longer than following it

type Progress = Callable[[str], None]


class Losses(NamedTuple):
    """What runs log at the `steps`: the loss on the data, and the penalty (groups, runs, steps)."""

    steps: Array
    data: Array
    penalty: Array

    @property
    def total(self) -> Array:
        """The loss with the penalty."""
        return self.data + self.penalty

    @property
    def start(self) -> float:
        """The mean `total` at the first step."""
        return float(self.total[..., 0].mean())


def reference_runs(
    experiment: Experiment, steps: Array, groups: range, progress: Progress
) -> Losses:
    """Return the losses after the ascending `steps`. Those of a diverged run are not finite."""
    require_affordable(experiment, steps)
    algorithm = experiment.algorithm(int(steps[-1]))
    parts: list[Array] = []
    for seeds in batched(groups, _groups_at_once(experiment, algorithm), strict=False):
        progress(f"{len(parts) * len(seeds) / len(groups):.0%}")
        with np.errstate(all="ignore"):
            parts.append(_train(experiment, algorithm, steps, [FIRST_SEED + k for k in seeds]))
    data, penalty = np.concatenate(parts, axis=1)
    return Losses(steps, data, penalty)


def require_affordable(experiment: Experiment, steps: Array) -> None:
    """Raise ConfigurationError if runs that log at `steps` would exceed a limit."""
    remedy = "use fewer steps, workers or rows"
    last = int(steps[-1])
    require_at_most(_step_entries(experiment), MAX_STEP_ENTRIES, "numbers in a step", remedy)

    rows = last * experiment.workers * _batch_rows(experiment)
    if not experiment.logs_batches:
        rows += len(steps) * len(experiment.loss.data.labels)
    require_at_most(rows * experiment.loss.model.d, MAX_WORK, "multiplications in a run", remedy)


def _shard_rows(experiment: Experiment) -> int:
    return max(map(len, experiment.shards(FIRST_SEED).rows))


def _batch_rows(experiment: Experiment) -> int:
    return _shard_rows(experiment) if experiment.batch == FULL_BATCH else int(experiment.batch)


def _step_entries(experiment: Experiment) -> int:
    """Return how many numbers one run holds at once: its shards, and the features in use."""
    shard = _shard_rows(experiment)
    used = max(_batch_rows(experiment), shard if experiment.logged == "shards" else 0)
    return experiment.workers * (shard + used * int(experiment.loss.model.d))


def _groups_at_once(experiment: Experiment, algorithm: Algorithm) -> int:
    """Return how many groups one call of the reference takes. It has one start and one graph."""
    has_random_start = not np.ndim(experiment.start) and experiment.start > 0
    if has_random_start or experiment.weighting == "average" or algorithm.architecture == "dynamic":
        return 1
    fitting = max(1, CACHED_ENTRIES // (RUNS_PER_GROUP * _step_entries(experiment)))
    return min(fitting, GROUPS_PER_ORDER) if algorithm.asynchronous else fitting


def _train(
    experiment: Experiment, algorithm: Algorithm, steps: Array, seeds: Sequence[int]
) -> Array:
    """Return the data's loss and the penalty (2, groups, runs, steps) of one group a seed."""
    if algorithm.architecture == "dynamic":  # its runs decide apart when to average
        (seed,) = seeds
        runs = [_iterate(experiment, algorithm, steps, [seed], k) for k in range(RUNS_PER_GROUP)]
        return np.stack(runs, axis=2)

    is_exact = algorithm.uplink.lossless and algorithm.downlink.lossless
    if is_exact and experiment.batch == FULL_BATCH:  # the runs of a group are equal
        return _iterate(experiment, algorithm, steps, seeds)[:, :, None].repeat(RUNS_PER_GROUP, 2)

    losses = _iterate(experiment, algorithm, steps, np.repeat(seeds, RUNS_PER_GROUP).tolist())
    return losses.reshape(2, len(seeds), RUNS_PER_GROUP, len(steps))


def _iterate(
    experiment: Experiment, algorithm: Algorithm, steps: Array, seeds: Sequence[int], turn: int = 0
) -> Array:
    """Return the losses (2, runs, steps) of one run a seed. Another `turn` draws other batches."""
    draws = Draws(len(seeds), seeds[0], turn)
    script = _Script(experiment, steps, seeds, draws)
    last = int(steps[-1])

    if not experiment.communicates:
        algorithm = _mixing_by(algorithm, np.eye(algorithm.n))
    elif experiment.weighting == "average" and algorithm.inner:
        algorithm = _mixing_by(algorithm, np.tile(script.shares[:, 0], (algorithm.n, 1)))
        script.scales = np.ones_like(script.scales)

    if not algorithm.asynchronous:
        iterate(algorithm, script, draws, [0, algorithm.rounds_for(last + 1)])
        return script.logged

    run = experiment.run(last, seeds[0])
    order = order_of(algorithm, simulate_job(Job(seeds[0], run)).event_log, run.rounds)
    if not experiment.logs_one_model:
        iterate(algorithm, script, draws, [0, run.rounds], order)
        return script.logged

    # The workers reach a step at different times, so take the common model after as many rounds.
    script.places = {}
    rounds = algorithm.round_starts(run.rounds).searchsorted(steps, "right") - 1
    points = np.unique([0, *rounds, run.rounds])
    models = iterate(algorithm, script, draws, points.tolist(), order).model
    return np.stack([script.on_all_rows(x) for x in models[points.searchsorted(rounds)]], axis=-1)


def _mixing_by(algorithm: Algorithm, matrix: Array) -> Algorithm:
    """Return the algorithm that takes the same local steps, and then mixes models by `matrix`."""
    plain = Algorithm(algorithm.n, algorithm.buckets, "gossip", inner=algorithm.optimizer)
    return replace(
        plain,
        period=algorithm.period,
        warmup=algorithm.warmup,
        round_steps=algorithm.round_steps,
        matrices=(matrix,),
    )


class _Script:
    """The user's script as an `Objective`: it draws batches, gives gradients, and logs.

    `scales` (n, S) multiply the workers' losses, and `shares` weigh the workers in a logged mean.
    """

    def __init__(
        self, experiment: Experiment, steps: Array, seeds: Sequence[int], draws: Draws
    ) -> None:
        self.experiment = experiment
        self.x0 = experiment.initial_model(seeds[0])
        split_of = {seed: experiment.shards(seed) for seed in set(seeds)}
        splits = [split_of[seed] for seed in seeds]
        self.batches = Batches(splits, experiment.batch, experiment.sampling, draws.rng)

        weights = np.array([split.weights for split in splits]).T
        equal = np.ones_like(weights)
        self.scales = equal if experiment.weighting == "none" else weights
        self.shares = (weights if experiment.weighting == "average" else equal) / len(weights)
        if experiment.logged.startswith("rank0"):
            self.logged_shares = equal * (np.arange(len(equal)) == 0)[:, None]
        else:
            self.logged_shares = self.shares

        self.places = {step: place for place, step in enumerate(steps.tolist())}
        self.logged = np.zeros((2, len(seeds), len(steps)))

    def loss(self, x: Array) -> Array:
        """Return f (S,) at x (S, d)."""
        return self.on_all_rows(x).sum(axis=0)

    def on_all_rows(self, x: Array) -> Array:
        """Return the data's loss and the penalty (2, S) at x (S, d)."""
        return np.stack((self.experiment.loss.model.loss(x), self.experiment.loss.penalty_value(x)))

    def stochastic(self, x: Array, workers: Array, steps: Array, draws: Draws) -> Array:
        """Return stochastic gradients at x (k, S, d) of k `workers` at their `steps`."""
        loss = self.experiment.loss
        rows, shares = self.batches.draw(workers, steps)
        for step in self.places.keys() & set(steps.tolist()):
            due = steps == step
            values = self._log(x[due], workers[due], rows[due], shares[due])
            self.logged[..., self.places[step]] += values
        gradients = loss.gradient_on_rows(x, rows, shares * self.scales[workers, :, None])
        return gradients + loss.penalty_gradient(x)

    def _log(self, x: Array, workers: Array, rows: Array, shares: Array) -> Array:
        """Return the part (2, S) of `workers` in the logged loss and penalty, given their batch."""
        loss = self.experiment.loss
        parts = self.logged_shares[workers]
        if self.experiment.logs_one_model:
            return self.on_all_rows((parts[..., None] * x).sum(axis=0))
        if self.experiment.logged == "shards":
            rows, shares = self.batches.whole_shards(workers)
        by_worker = np.stack((loss.on_rows(x, rows, shares), loss.penalty_value(x)))
        return (parts * by_worker).sum(axis=1)
