"""Which trials the library runs, and for how many steps."""

from collections.abc import Hashable, Sequence
from dataclasses import fields, replace

from bench.verify.runs import build
from bench.verify.spec import TrialSpec
from mpiddl.errors import ConfigurationError
from theory.catalogue import THEOREMS
from theory.common import choices
from theory.testbed.recursions.options import unknown_choice
from theory.verify.suite import TRIALS

SHORT_ROUNDS = 16  # of each worker, after any warm-up and delay; above every staleness bound


def trial_specs(names: Sequence[str] = ()) -> dict[int, TrialSpec]:
    """Return the trials that the library can run, by index in `TRIALS`, at their whole length.

    If given, `names` selects the theorems.
    """
    if unknown := ", ".join(name for name in names if name not in THEOREMS):
        raise ConfigurationError(f"unknown theorem {unknown}: see python -m mpiddl theory list")

    specs = {}
    for index, trial in enumerate(TRIALS):
        if names and trial.theorem not in names:
            continue
        executed = trial.with_fault()
        if unknown_choice(executed):  # `theory verify` reports it
            continue
        stalest = executed.speeds == choices.STALEST_VIEWS  # the library never produces these
        if not stalest and (trial.control is None or trial.control.failing_check != "conditions"):
            values = {field.name: getattr(executed, field.name) for field in fields(TrialSpec)}
            specs[index] = TrialSpec(**values)
    return specs


def select(names: Sequence[str] = (), quick: bool = False) -> dict[int, TrialSpec]:
    """Return the runs of the command, by index in `TRIALS`.

    Runs are short, except for one of each combination of the library's components, which would
    reveal a fault that sets in late. `quick` keeps only the smallest trial and the smallest
    negative control of each theorem, and shortens all.
    """
    specs = trial_specs(names)
    by_size = sorted(specs, key=lambda index: specs[index].n * specs[index].T)
    smallest: dict[Hashable, int] = {}

    if quick:
        for index in by_size:
            smallest.setdefault((TRIALS[index].theorem, TRIALS[index].control is None), index)
        return {index: shortened(specs[index]) for index in sorted(smallest.values())}

    for index in by_size:
        if TRIALS[index].control is None:
            smallest.setdefault(_components(specs[index]), index)
    whole = set(smallest.values())
    return {index: spec if index in whole else shortened(spec) for index, spec in specs.items()}


def shortened(spec: TrialSpec) -> TrialSpec:
    """Return `spec` with at most `SHORT_ROUNDS` rounds."""
    one_worker_per_step = spec.staleness is not None or spec.gossip == choices.PAIRWISE
    steps_per_round = spec.n if one_worker_per_step else spec.H
    return replace(spec, T=min(spec.T, spec.warmup + spec.delay + SHORT_ROUNDS * steps_per_round))


def _components(spec: TrialSpec) -> Hashable:
    """Return the classes of a trial's components, and whether its step size decreases."""
    variant = build(spec, seed=0).variant
    channel = variant.channel
    optimizers = variant.optimizers
    parts = variant.sync, variant.architecture, channel, channel.compressor
    decreasing = spec.step_offset is not None
    return *map(type, (*parts, optimizers.inner, optimizers.outer)), decreasing
