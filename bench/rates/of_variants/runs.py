"""One simulated run of a variant. Each step size has its own, since top-k lets entries compete."""

import warnings
from dataclasses import replace
from functools import partial
from math import isfinite
from typing import NamedTuple, cast

from bench.harness.variants import VariantSpec
from bench.rates.of_variants.problem import HardProblem
from bench.rates.packed_problem import Block
from mpiddl import stragglers
from mpiddl.arrays import Array
from mpiddl.errors import ConfigurationError, Diverged, MpiddlError
from mpiddl.problems import Problem
from mpiddl.synchronization import rounds_in
from mpiddl.train import Run, simulate

TURN_ROUNDS = 8  # of a variant that has no limit on the lead
RANDOM_SECONDS = "lognormal:1,sigma=1"  # of a step, if only the slowest workers are left behind


class Trial(NamedTuple):
    """A run on the function with the constants of `block`, whose error is taken at `horizons`."""

    spec: VariantSpec
    block: Block
    workers: int
    horizons: tuple[int, ...]
    step_size: float
    seed: int


class Outcome(NamedTuple):
    """What a run showed."""

    errors: Array | None  # see `HardProblem.mean_errors`; None if the run diverged
    lead: int  # in steps
    warnings: dict[str, str]  # by the class and line of each, since their numbers vary between runs


def library_run(trial: Trial) -> Run:
    """Return the run of a trial, with the workers' times if its result depends on them."""
    variant = trial.spec.variant(trial.step_size)
    sync = variant.sync
    problem = HardProblem(
        trial.block, workers=trial.workers, seed=trial.seed, by_worker=variant.timing_dependent
    )
    rounds = rounds_in(sync, trial.horizons[-1] - 1) + 1  # the last may end after the horizon
    job = Run(variant, cast(Problem, problem), rounds, curve=False)

    if not variant.timing_dependent:
        return job
    if not sync.staleness:
        return replace(job, compute_seconds=stragglers.parse(RANDOM_SECONDS, trial.seed))
    turn_rounds = int(sync.staleness) if isfinite(sync.staleness) else TURN_ROUNDS
    seconds = partial(_taking_turns, trial.workers, turn_rounds * sync.period)
    return replace(job, compute_seconds=seconds)


def _taking_turns(workers: int, turn_steps: int, worker: int, step: int) -> float:
    """Return the seconds of a step, so that the two halves of the workers take turns.

    Random delays mostly cancel. Times work with any architecture, unlike a replayed arrival order.
    """
    if step % turn_steps:
        return 0.0
    starts_late = step == 0 and 2 * worker >= workers
    return 1.5 if starts_late else 1.0


def run_trial(trial: Trial) -> Outcome:
    """Train in the simulator."""
    job = library_run(trial)
    problem = cast(HardProblem, job.problem)
    with warnings.catch_warnings(record=True, action="default") as caught:
        try:
            simulate(replace(job, variant=job.variant.with_gamma()))
            errors = problem.mean_errors(trial.horizons)
        except Diverged:
            errors = None
        except MpiddlError as error:
            where = f"{trial.spec.short_text} on {trial.workers} workers"
            raise ConfigurationError(f"{where} cannot be measured: {error}") from None

    texts = {
        f"{one.category}:{one.filename}:{one.lineno}": f"on {trial.workers} workers, {one.message}"
        for one in caught
    }
    return Outcome(errors, problem.lead, texts)
