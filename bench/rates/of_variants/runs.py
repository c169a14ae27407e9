"""The simulated runs of a variant.

Each step size needs its own run if entries can affect each other, as under top-k. Otherwise one run
serves a *pack* of trials, whose step sizes differ by powers of two, and gives the same bits.
"""

import warnings
from collections.abc import Iterable, Sequence
from dataclasses import replace
from functools import partial
from math import frexp, isfinite
from typing import Any, NamedTuple, cast

from bench.harness.variants import VariantSpec
from bench.rates.of_variants.problem import ENTRIES, HardProblem
from bench.rates.packed_problem import Block
from mpiddl import stragglers
from mpiddl.arrays import Array, is_builtin
from mpiddl.compression import is_uncompressed
from mpiddl.errors import ConfigurationError, Diverged, MpiddlError
from mpiddl.problems import Problem
from mpiddl.schedule.whole import Whole
from mpiddl.synchronization import rounds_in
from mpiddl.train import Run, simulate

TURN_ROUNDS = 8  # of a variant that has no limit on the lead
RANDOM_SECONDS = "lognormal:1,sigma=1"  # of a step, if only the slowest workers are left behind
# These architectures are linear in each entry, and these collectives sum all entries in one order.
ENTRYWISE = frozenset(
    "allreduce buffered d2 dcd easgd ecd gossip pairwise ps push_sum shared staleness_aware "
    "tracking".split()
)
UNIFORM_SUMS = frozenset("auto halving_doubling naive recursive_doubling tree".split())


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


def packs(trials: Iterable[Trial]) -> list[list[Trial]]:
    """Group the trials that can share a run."""
    groups: dict[Trial, list[Trial]] = {}
    for trial in trials:
        mantissa, _ = frexp(trial.step_size)
        key = trial._replace(step_size=mantissa) if _treats_entries_alike(trial) else trial
        groups.setdefault(key, []).append(trial)
    return [*groups.values()]


def _treats_entries_alike(trial: Trial) -> bool:
    variant = trial.spec.parsed
    architecture: Any = variant.architecture
    collective = getattr(architecture, "collective", "naive")
    has_equal_blocks = collective == "ring" and ENTRIES % trial.workers == 0
    return (
        is_builtin(architecture)
        and architecture.name in ENTRYWISE
        and (collective in UNIFORM_SUMS or has_equal_blocks)
        and is_uncompressed(variant.channel)
        and getattr(architecture, "down", "identity") == "identity"
        and type(variant.schedule) is Whole
    )


def library_run(trial: Trial, *others: Trial) -> Run:
    """Return the run of a pack, with the workers' times if its result depends on them."""
    variant = trial.spec.variant(trial.step_size)
    sync = variant.sync
    problem = HardProblem(
        trial.block,
        scales=[one.step_size / trial.step_size for one in (trial, *others)],
        workers=trial.workers,
        seed=trial.seed,
        by_worker=variant.timing_dependent,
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


def run_pack(pack: Sequence[Trial]) -> list[Outcome]:
    """Train in the simulator, and return the outcome of each trial."""
    trial = pack[0]
    job = library_run(*pack)
    problem = cast(HardProblem, job.problem)
    with warnings.catch_warnings(record=True, action="default") as caught:
        try:
            simulate(replace(job, variant=job.variant.with_gamma()))
            errors = [*problem.mean_errors(trial.horizons)]
        except Diverged:
            if len(pack) > 1:  # one step size has stopped all
                return [outcome for one in pack for outcome in run_pack([one])]
            errors = [None]
        except MpiddlError as error:
            where = f"{trial.spec.short_text} on {trial.workers} workers"
            raise ConfigurationError(f"{where} cannot be measured: {error}") from None

    texts = {
        f"{one.category}:{one.filename}:{one.lineno}": f"on {trial.workers} workers, {one.message}"
        for one in caught
    }
    return [Outcome(own, problem.lead, texts) for own in errors]
