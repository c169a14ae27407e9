"""The library's simulated runs for the table of speed-ups."""

from collections import defaultdict
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import count
from math import inf, nan
from statistics import geometric_mean
from typing import NamedTuple

import numpy as np

from bench.fastest.setting import (
    CLUSTERS,
    NOTHING_SLOW,
    RANKS,
    UNEVEN_WORKERS,
    Cluster,
    Trial,
)
from bench.harness.targets import MIN_PROGRESS, crossing, value_at
from mpiddl.arrays import Array
from mpiddl.comm.simulated import Simulator
from mpiddl.job import Progress
from mpiddl.train import Run, rank_program, simulate

TIMED_ROUNDS = 4  # one cycle of the gossip graph
MAX_DOUBLINGS = 10  # of one worker's step size; on separable data a larger one may always be better


class Cost(NamedTuple):
    """The rounds per worker and the time until the target; NaN if it is not reached."""

    rounds: float
    time: float


class Result(NamedTuple):
    """What one method needs at one step size."""

    trial: Trial
    costs: list[dict[Cluster, Cost]]  # for each seed
    round_times: Mapping[Cluster, float]

    def times(self, cluster: Cluster) -> Array:
        """Return the time to the target with each seed."""
        return np.array([seed[cluster].time for seed in self.costs])

    def mean_time(self, cluster: Cluster) -> float:
        """Return the geometric mean of the `times`; infinite if a seed misses the target."""
        times = self.times(cluster)
        return geometric_mean(times) if np.isfinite(times).all() else inf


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


@np.errstate(over="ignore", invalid="ignore")
def target_loss(trial: Trial) -> float | None:
    """Return the loss after the setting's steps; None unless it is below the initial one."""
    run = replace(trial.run_on(NOTHING_SLOW), rounds=trial.setting.steps, compute_seconds=0.0)
    results = Simulator(run.ranks, batched=True).run(partial(rank_program, run))
    initial = run.problem.loss(run.problem.start())
    final = run.problem.loss(results[0].x)
    return final if final < initial - MIN_PROGRESS * abs(initial) else None


def train_to_target(trial: Trial, cluster: Cluster, target: float) -> Cost:
    """Train until the loss is `target`, and interpolate within the last round."""
    run = trial.run_on(cluster)
    monitor = _LossMonitor(run, target)
    network = cluster.network(run.problem, trial.setting.ranks_per_host)
    simulator = Simulator(run.ranks, network, batched=trial.method.has_equal_rounds)
    with suppress(_StopTraining), np.errstate(over="ignore", invalid="ignore"):
        simulator.run(partial(rank_program, run, callback=monitor))

    rounds = crossing(np.array(monitor.losses), target)
    if rounds is None:
        return Cost(nan, nan)
    rounds = max(1.0, rounds)  # no method gets by with a part of its first exchange
    return Cost(rounds, value_at(np.array(monitor.times), rounds))


@np.errstate(over="ignore", invalid="ignore")
def round_time(trial: Trial, cluster: Cluster, rounds: int = TIMED_ROUNDS) -> float:
    """Return the mean time of the first `rounds`."""
    run = trial.run_on(cluster)
    run = replace(run, variant=run.variant.with_gamma(), rounds=rounds)
    results = simulate(run, cluster.network(run.problem, trial.setting.ranks_per_host))
    return max(result.train_seconds for result in results) / rounds


@np.errstate(over="ignore", invalid="ignore")
def first_round_bytes(trial: Trial) -> int:
    """Return the bytes that all ranks send in a run of one round."""
    run = replace(trial.run_on(NOTHING_SLOW), rounds=1)
    simulator = Simulator(run.ranks, batched=False)
    simulator.run(partial(rank_program, run))
    return sum(comm.traffic.sent.bytes for comm in simulator.communicators)


def round_times(trial: Trial) -> dict[Cluster, float]:
    """Return the time of a round on each cluster of equal workers, if all rounds are equal.

    Where ranks share a host, a round's time depends on which of its messages leave the host.
    """
    shares_hosts = trial.method.ranks > 1 and trial.setting.ranks_per_host > 1
    if shares_hosts or not trial.method.has_equal_rounds:
        return {}
    return {cluster: round_time(trial, cluster) for cluster in CLUSTERS if not cluster.sigma}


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


def train_seeds(
    trial: Trial, targets: Mapping[int, float], per_round: Mapping[Cluster, float]
) -> Result:
    """Return the trial's `costs` with each seed of `targets`."""
    by_seed = [costs(replace(trial, seed=seed), targets[seed], per_round) for seed in targets]
    return Result(trial, by_seed, per_round)


def tune_one_worker(
    trial: Trial, targets: Mapping[int, float], per_round: Mapping[Cluster, float]
) -> Result:
    """Double one worker's step size for as long as that helps, or else halve it.

    The search starts where its steps add as much noise as those of the whole cluster.
    """
    first = train_seeds(replace(trial, step_size=trial.step_size / RANKS), targets, per_round)
    best = first
    for factor in (2, 1 / 2):
        for _ in range(MAX_DOUBLINGS):
            step_size = factor * best.trial.step_size
            result = train_seeds(replace(trial, step_size=step_size), targets, per_round)
            if result.mean_time(NOTHING_SLOW) >= best.mean_time(NOTHING_SLOW):
                break
            best = result
        if best is not first:
            break
    return best
