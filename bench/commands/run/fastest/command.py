"""The table of speed-ups, on all ranks. The ranks of a pool share its simulations."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable
from functools import partial
from typing import TYPE_CHECKING, Protocol, TypeVar, cast

from bench.commands.run.fastest import runs, setting
from bench.commands.run.fastest.setting import Trial
from bench.harness.pool import rank_pool
from bench.harness.runner import JobRunner
from bench.output.console import Progress

if TYPE_CHECKING:
    from bench.output.schema import SpeedupRecord

T = TypeVar("T")


class Executor(Protocol):
    """Runs independent tasks."""

    def __call__(self, tasks: Iterable[Callable[[], T]], /) -> Iterable[T]:
        """Return the result of each task, in order."""


def speedup_table(
    execute: Executor, progress: Progress, seed: int, quick: bool
) -> list[SpeedupRecord]:
    """Return a record for each method on each cluster."""
    from bench.commands.run.fastest.judging import judge_cluster  # imports SymPy

    names = setting.QUICK_METHODS if quick else tuple(setting.METHODS)
    steps = setting.QUICK_TARGET_STEPS if quick else setting.TARGET_STEPS
    seeds = range(seed, seed + setting.SEEDS)
    trials = [Trial(name, each) for name in names for each in seeds]
    progress.stage("comparing methods on clusters", len(trials))

    losses = execute(partial(runs.target_loss, each, steps) for each in seeds)
    targets = dict(zip(seeds, losses, strict=True))
    times = execute(partial(runs.round_times, Trial(name, seed)) for name in names)
    round_times = dict(zip(names, times, strict=True))

    costs = defaultdict(list)
    results = execute(
        partial(runs.costs, trial, targets[trial.seed], round_times[trial.name]) for trial in trials
    )
    for trial, result in zip(trials, results, strict=True):
        costs[trial.name].append(result)
        progress.advance()

    records = []
    for cluster in setting.CLUSTERS:
        records += judge_cluster(cluster, costs, round_times, setting.describe(steps))
    return records


def _run(task: Callable[[], object]) -> object:
    return task()


def measure_speedups(runner: JobRunner, seed: int, quick: bool) -> list[SpeedupRecord]:
    """Return the table on rank 0, and nothing elsewhere; collective."""
    with rank_pool(runner.comm, _run) as pool:
        if runner.comm.rank != 0:
            return []
        return speedup_table(cast(Executor, pool.map), runner.progress, seed, quick)
