"""The kinds of setting for which an axiom can be declared.

An axiom's vectors mean different things in different recursions. The mean gradient of a step, for
example, is that of all workers in synchronous SGD, and that of one worker in stale gossip.

No set here means "all kinds". So a new kind has no axioms until they are declared for it, and a
new algorithm, or a recursion with a new option, has no kind.
"""

from dataclasses import fields
from enum import Enum

from theory.common import choices
from theory.testbed import algorithms
from theory.testbed.trial import Trial


class SettingKind(Enum):
    """Whose gradients make up a step, and how their noise is related."""

    AVERAGING = "averaging without gradients"
    SYNCHRONOUS = "synchronous steps"
    SHARED_NOISE = "synchronous steps with the same noise on all workers"
    FROZEN_NOISE = "synchronous steps with the same noise at all times"
    SSP_ROUNDS = "rounds of SSP"
    PAIRWISE = "steps of one random worker"
    SERVER = "a server that applies one gradient per step"
    STALE_VIEWS = "single gradients at stale views"
    WEIGHTED_IID = "one weighted gradient per step, on identical objectives"
    WEIGHTED = "one weighted gradient per step, on different objectives"


_ASYNCHRONOUS = {
    SettingKind.SSP_ROUNDS,
    SettingKind.PAIRWISE,
    SettingKind.SERVER,
    SettingKind.STALE_VIEWS,
}
WITH_WEIGHTS = frozenset({SettingKind.WEIGHTED_IID, SettingKind.WEIGHTED})
IN_LOCKSTEP = frozenset(
    {SettingKind.SYNCHRONOUS, SettingKind.SHARED_NOISE, SettingKind.FROZEN_NOISE}
)
WITH_GRAPH = IN_LOCKSTEP | {SettingKind.AVERAGING}
WITH_COMPRESSOR = WITH_GRAPH | {SettingKind.SERVER}

WITHOUT_WEIGHTS = IN_LOCKSTEP | _ASYNCHRONOUS
WITH_GRADIENTS = WITHOUT_WEIGHTS | WITH_WEIGHTS
GENERAL = WITH_GRADIENTS | {SettingKind.AVERAGING}

# The objectives of a step's gradients have the mean f.
WHOLE_OBJECTIVE = GENERAL - {SettingKind.WEIGHTED}
# The noise has mean 0 given the past.
FRESH_NOISE = WITH_GRADIENTS - {SettingKind.FROZEN_NOISE}
INDEPENDENT_WORKERS = WITH_GRADIENTS - {SettingKind.SHARED_NOISE}

_SYNCHRONOUS = {
    algorithms.Synchronous,
    algorithms.MeanGradient,
    algorithms.DoubleSqueeze,
    algorithms.ElasticAveraging,
    algorithms.PushSum,
}
_SYNCHRONOUS |= {algorithms.Choco, algorithms.DCD, algorithms.D2, algorithms.GradientTracking}
_KNOWN_FIELDS = """theorem problem options n T lr algorithm seeds draws noise as_implemented H
warmup topology gossip initialization step_offset momentum optimizer clip compressor k masks
residual_weight delay staleness speeds""".split()
CORRELATED_NOISE = {"shared": SettingKind.SHARED_NOISE, "frozen": SettingKind.FROZEN_NOISE}


def kind_of(trial: Trial, identical: bool) -> SettingKind | None:
    """Return the kind of a trial's recursion, if it has one; with `identical`, all f_i = f."""
    if any(
        getattr(trial, x.name) != x.default for x in fields(trial) if x.name not in _KNOWN_FIELDS
    ):
        return None
    has_independent_noise = trial.noise in (choices.INDEPENDENT, "skewed")
    if type(trial.algorithm) in _SYNCHRONOUS:
        if trial.only_averages:
            return SettingKind.AVERAGING
        return (
            SettingKind.SYNCHRONOUS if has_independent_noise else CORRELATED_NOISE.get(trial.noise)
        )
    if not has_independent_noise:
        return None

    match trial.algorithm:
        case algorithms.Pairwise() if trial.speeds == Trial.speeds and not trial.as_implemented:
            return SettingKind.PAIRWISE
        case algorithms.StaleGossip():
            return SettingKind.WEIGHTED_IID if identical else SettingKind.WEIGHTED
        case algorithms.SSPRounds():
            return SettingKind.SSP_ROUNDS
        case algorithms.Server():
            return SettingKind.SERVER
        case algorithms.StaleViews():
            return SettingKind.STALE_VIEWS
    return None
