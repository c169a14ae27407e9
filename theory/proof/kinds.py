"""The kinds of setting for which an axiom can be declared.

An axiom's vectors mean different things in different recursions. The mean gradient of a step, for
example, is that of all workers in synchronous SGD, and that of one worker in stale gossip.

No set here means "all kinds". So a new kind has no axioms until they are declared for it, and a
recursion with a new option has no kind.
"""

from dataclasses import fields
from enum import Enum

from theory.common import choices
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

# The fields of a trial that any setting may change, and the further ones of each recursion.
_COMMON = {"theorem", "problem", "options", "n", "T", "lr", "seeds", "draws", "noise", "gossip"}
_COMPRESSION = {"compressor", "k", "residual_weight", "masks"}
_ARRIVALS = {"speeds", "as_implemented"}
_STALE_GOSSIP_FIELDS = {"staleness", "topology", "unit_mean_weights", *_ARRIVALS}
_SYNCHRONOUS_FIELDS = {
    *("H", "warmup", "delay", "topology", "moving_rate", "initialization"),
    *("optimizer", "clip", "momentum", "step_offset", "shift_step_size", "server_k"),
    *_COMPRESSION,
    *_ARRIVALS,
}
_SYNCHRONOUS_GOSSIP = {
    *(choices.STEP_THEN_MIX, choices.MIX_THEN_STEP, choices.PUSH_SUM),
    *("d2", "tracking", "choco", "dcd"),
}
CORRELATED_NOISE = {"shared": SettingKind.SHARED_NOISE, "frozen": SettingKind.FROZEN_NOISE}


def kind_of(trial: Trial, identical: bool) -> SettingKind | None:
    """Return the kind of a trial's recursion, if it has one; with `identical`, all f_i = f."""
    changed = {x.name for x in fields(trial) if getattr(trial, x.name) != x.default} - _COMMON
    has_independent_noise = trial.noise in (choices.INDEPENDENT, "skewed")

    if trial.gossip in _SYNCHRONOUS_GOSSIP and changed <= _SYNCHRONOUS_FIELDS:
        if trial.initialization == choices.DISTINCT_STARTS:
            return SettingKind.AVERAGING
        if has_independent_noise:
            return SettingKind.SYNCHRONOUS
        return CORRELATED_NOISE.get(trial.noise)
    if not has_independent_noise:
        return None

    match trial.gossip:
        case choices.PAIRWISE if changed <= {"topology"}:
            return SettingKind.PAIRWISE
        case choices.STALE_GOSSIP if changed <= _STALE_GOSSIP_FIELDS:
            return SettingKind.WEIGHTED_IID if identical else SettingKind.WEIGHTED
        case choices.STEP_THEN_MIX if changed <= {"ssp_staleness", *_ARRIVALS}:
            return SettingKind.SSP_ROUNDS
        case choices.STEP_THEN_MIX if changed <= {
            "staleness",
            "step_offset",
            *_COMPRESSION,
            *_ARRIVALS,
        }:
            return SettingKind.SERVER
        case choices.STEP_THEN_MIX if changed <= {"staleness", "sqrt_schedule", *_ARRIVALS}:
            return SettingKind.STALE_VIEWS
    return None
