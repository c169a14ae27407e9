"""The library's simulated runs for the table of speed-ups."""

from collections import defaultdict
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import count
from math import inf, nan
from typing import NamedTuple

import numpy as np

from bench.commands.run.fastest.setting import (
    BASELINE,
    CLUSTERS,
    NOTHING_SLOW,
    UNEVEN_WORKERS,
    Cluster,
    Trial,
)
from bench.harness.targets import crossing, value_at
from mpiddl.arrays import Array
from mpiddl.comm.simulated import Simulator
from mpiddl.job import Progress
from mpiddl.train import Run, rank_program, simulate

TIMED_ROUNDS = 4  # one cycle of the gossip graph


class Cost(NamedTuple):
    """The rounds per worker and the time until the target; NaN if it is not reached."""

    rounds: float
    time: float


class _StopTraining(Exception):
    """Ends a simulation from its callback."""


class _LossMonitor:
    """A callback that records the loss of the mean model after each round, until the target.

    Asynchronous workers have no common rounds, so any n consecutive reports count as one.
    """

    def __init__(self, run: Run, target: float) -> None:
        self.losses = [run.problem.loss(run.problem.start())]
        self.times = [0.0]
        self._run = run
        self._target = target
        self._reports = count()
        self._models = defaultdict[int, list[Array]](list)  # by unfinished round

    def __call__(self, progress: Progress) -> None:
        problem = self._run.problem
        number = progress.round
        if self._run.variant.timing_dependent:
            number = next(self._reports) // problem.workers

        self._models[number].append(progress.x.copy())
        if len(self._models[number]) < problem.workers:
            return

        loss = problem.loss(np.mean(self._models.pop(number), axis=0))
        self.losses.append(loss)
        self.times.append(progress.seconds)
        if not self._target < loss < inf:
            raise _StopTraining


def target_loss(seed: int, steps: int) -> float:
    """Return the loss of synchronous SGD after `steps` steps."""
    run = replace(Trial(BASELINE, seed).run_on(NOTHING_SLOW), rounds=steps, compute_seconds=0.0)
    results = Simulator(run.ranks, batched=True).run(partial(rank_program, run))
    return run.problem.loss(results[0].x)


def train_to_target(trial: Trial, cluster: Cluster, target: float) -> Cost:
    """Train until the loss is `target`, and interpolate within the last round."""
    run = trial.run_on(cluster)
    monitor = _LossMonitor(run, target)
    simulator = Simulator(run.ranks, cluster.network(run.problem), batched=trial.is_synchronous)
    with suppress(_StopTraining), np.errstate(over="ignore", invalid="ignore"):
        simulator.run(partial(rank_program, run, callback=monitor))

    rounds = crossing(np.array(monitor.losses), target)
    if rounds is None:
        return Cost(nan, nan)
    return Cost(rounds, value_at(np.array(monitor.times), rounds))


def round_times(trial: Trial) -> dict[Cluster, float]:
    """Return the time of a synchronous variant's round on each cluster of equal workers."""
    times = {}
    for cluster in CLUSTERS:
        if trial.is_synchronous and not cluster.sigma:
            run = replace(trial.run_on(cluster), rounds=TIMED_ROUNDS)
            results = simulate(run, cluster.network(run.problem))
            times[cluster] = max(result.train_seconds for result in results) / TIMED_ROUNDS
    return times


def costs(trial: Trial, target: float, per_round: Mapping[Cluster, float]) -> dict[Cluster, Cost]:
    """Return the cost of the target on each cluster, given the variant's `round_times`.

    A synchronous variant computes the same models on every cluster, so it trains only once.
    """
    trained = {
        cluster: train_to_target(trial, cluster, target)
        for cluster in CLUSTERS
        if cluster not in per_round
    }
    rounds = trained[UNEVEN_WORKERS].rounds
    return trained | {cluster: Cost(rounds, rounds * time) for cluster, time in per_round.items()}
