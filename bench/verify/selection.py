"""Which trials the library runs, and for how many steps."""

from collections.abc import Hashable, Sequence
from dataclasses import replace

from bench.verify.runs import build
from mpiddl.errors import ConfigurationError
from theory.catalogue import THEOREMS
from theory.common import choices
from theory.testbed import algorithms
from theory.testbed.recursions.options import unknown_choice
from theory.testbed.trial import Trial
from theory.verify.suite import TRIALS

SHORT_ROUNDS = 16  # of each worker, after any warm-up and delay; above every staleness bound


def library_trials(names: Sequence[str] = ()) -> dict[int, Trial]:
    """Return the trials that the library can run, by index in `TRIALS`, at their whole length.

    If given, `names` selects the theorems.
    """
    if unknown := ", ".join(name for name in names if name not in THEOREMS):
        raise ConfigurationError(f"unknown theorem {unknown}: see python -m mpiddl theory list")

    trials = {}
    for index, trial in enumerate(TRIALS):
        if names and trial.theorem not in names:
            continue
        executed = trial.with_fault()
        if unknown_choice(trial) or unknown_choice(executed):  # `theory verify` reports it
            continue
        stalest = executed.speeds == choices.STALEST_VIEWS  # the library never produces these
        if not stalest and (trial.control is None or trial.control.failing_check != "conditions"):
            # Without its claim, it equals the trials of other theorems that make the same run.
            trials[index] = replace(
                executed, theorem="", seeds=1, second_moment=None, use_empirical_delta=False
            )
    return trials


def select(names: Sequence[str] = (), quick: bool = False) -> dict[int, Trial]:
    """Return the runs of the command, by index in `TRIALS`.

    Runs are short, except for one of each combination of the library's components, which would
    reveal a fault that sets in late. `quick` keeps only the smallest trial and the smallest
    negative control of each theorem, and shortens all.
    """
    trials = library_trials(names)
    by_size = sorted(trials, key=lambda index: trials[index].n * trials[index].T)
    smallest: dict[Hashable, int] = {}

    if quick:
        for index in by_size:
            smallest.setdefault((TRIALS[index].theorem, TRIALS[index].control is None), index)
        return {index: shortened(trials[index]) for index in sorted(smallest.values())}

    for index in by_size:
        if TRIALS[index].control is None:
            smallest.setdefault(_components(trials[index]), index)
    whole = set(smallest.values())
    return {index: trial if index in whole else shortened(trial) for index, trial in trials.items()}


def shortened(trial: Trial) -> Trial:
    """Return `trial` with at most `SHORT_ROUNDS` rounds."""
    one_worker_per_step = trial.algorithm.takes_turns or isinstance(
        trial.algorithm, algorithms.Pairwise
    )
    steps_per_round = trial.n if one_worker_per_step else trial.H
    return replace(
        trial, T=min(trial.T, trial.warmup + trial.delay + SHORT_ROUNDS * steps_per_round)
    )


def _components(trial: Trial) -> Hashable:
    """Return the classes of a trial's components, and whether its step size decreases."""
    variant = build(trial, seed=0).variant
    channel = variant.channel
    optimizers = variant.optimizers
    parts = variant.sync, variant.architecture, channel, channel.compressor
    decreasing = trial.step_offset is not None
    return *map(type, (*parts, optimizers.inner, optimizers.outer)), decreasing
