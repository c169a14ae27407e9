"""The table of speed-ups, on all ranks. The ranks of a pool share its simulations."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Protocol, cast

from bench.fastest import runs
from bench.fastest.collectives import with_fastest_collectives
from bench.fastest.setting import (
    BASELINE,
    CLUSTERS,
    ONE_WORKER,
    PROBLEM,
    Method,
    Setting,
    Trial,
    default_setting,
)
from bench.harness.pool import rank_pool
from bench.harness.root import from_root
from bench.harness.runner import JobRunner
from bench.inputs.memory import hosts_of
from bench.options.questions import QuestionOptions
from bench.output.console import Progress
from bench.predictions.selection import read_sources
from bench.question import Experiment, Request
from mpiddl.errors import ConfigurationError
lazy from bench.fastest.caption import describe
lazy from bench.fastest.judging import judge_cluster
lazy from bench.fastest.output import Output
lazy from bench.fastest.record import SpeedupRecord
lazy from bench.fastest.selection import select_setting

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator


class Executor(Protocol):
    """Runs independent tasks."""

    def __call__[T](self, tasks: Iterable[Callable[[], T]], /) -> Iterable[T]:
        """Return the result of each task, in order."""


def speedup_table(
    execute: Executor, progress: Progress, seed: int, quick: bool, setting: Setting | None = None
) -> list[SpeedupRecord]:
    """Return a record for each method on each cluster; by default, for the main job's setting."""
    setting = setting or default_setting(quick)
    progress.stage("comparing methods on clusters", 1)
    step_size, targets = _targets(execute, setting, seeds=range(seed, seed + setting.seeds))

    trials = [Trial(method, seed, step_size, setting) for method in setting.methods]
    trials = [*execute(partial(with_fastest_collectives, trial) for trial in trials)]
    round_times = execute(partial(runs.round_times, trial) for trial in trials)

    tasks = []
    for trial, per_round in zip(trials, round_times, strict=True):
        train = runs.tune_one_worker if trial.method == ONE_WORKER else runs.train_seeds
        for candidate in trial.step_sizes:
            tasks.append(partial(train, replace(trial, step_size=candidate), targets, per_round))

    progress.stage("comparing methods on clusters", len(tasks))
    results = defaultdict[Method, list[runs.Result]](list)
    for result in execute(tasks):
        results[result.trial.method].append(result)
        progress.advance()

    records = []
    caption = describe(setting)
    for cluster in CLUSTERS:
        records += judge_cluster(cluster, results, caption)
    return records


def _targets(
    execute: Executor, setting: Setting, seeds: Sequence[int]
) -> tuple[float, dict[int, float]]:
    """Return the step size at which synchronous SGD gets furthest, and its loss with each seed."""
    losses = {}
    for step_size in setting.grid:
        trials = (Trial(BASELINE, seed, step_size, setting) for seed in seeds)
        final = execute(partial(runs.target_loss, trial) for trial in trials)
        lowered = {seed: loss for seed, loss in zip(seeds, final, strict=True) if loss is not None}
        if len(lowered) == len(seeds):
            losses[step_size] = lowered

    if not losses and setting.fallback_seeds and len(seeds) > setting.fallback_seeds:
        return _targets(execute, setting, seeds[: setting.fallback_seeds])
    if not losses:
        tried = " or ".join(f"{step_size:g}" for step_size in setting.grid)
        raise ConfigurationError(
            f"synchronous SGD does not lower the loss in {setting.steps} steps of size {tried}, so "
            "there is no target: give other step sizes with --grid, or more --steps"
        )
    best = min(losses, key=lambda step_size: sum(losses[step_size].values()))
    return best, losses[best]


def requested_setting(comm: MPICommunicator, options: QuestionOptions) -> Setting | None:
    """Return the setting of `--only fastest` on rank 0; collective, and raises on all ranks."""
    hosts = hosts_of(comm)
    setting = None

    def select() -> None:
        nonlocal setting
        (source,) = read_sources(options, hosts) if options.problems else [PROBLEM]
        setting = select_setting(options, source)

    from_root(comm, select)
    return setting


def _run(task: Callable[[], object]) -> object:
    return task()


def prepare(request: Request) -> Experiment:
    """Check the setting; collective. Only a run with --only lets the options change it."""
    options = request.options
    setting = requested_setting(request.comm, options) if options.only else None

    def measure(runner: JobRunner, output: Output | None) -> None:
        with rank_pool(runner.comm, _run) as pool:
            if output is None:
                return
            execute = cast(Executor, pool.map)
            records = speedup_table(execute, runner.progress, options.seed, options.quick, setting)
        output.add(records)

    return Experiment(measure)
