"""The names that the recursions accept as a trial's options."""

from theory.common import choices
from theory.testbed.graph_constants import COMPRESSED_GOSSIP, CORRECTED_GOSSIP
from theory.testbed.recursions.events import SPEED_MODELS
from theory.testbed.trial import Trial

# The values of the options that are names. Problems and graphs check their own.
_CHOICES = {
    "optimizer": ("sgd", choices.SIGN_SGD, "clipped"),
    "gossip": (
        *(choices.STEP_THEN_MIX, choices.MIX_THEN_STEP, *CORRECTED_GOSSIP, *COMPRESSED_GOSSIP),
        *(choices.PUSH_SUM, choices.PAIRWISE, choices.STALE_GOSSIP),
    ),
    "compressor": (
        *("identity", "topk", "damped", choices.AMPLIFIED_TOP_K, "randk", "qsgd"),
        *(choices.SCALED_SIGN, choices.UNSCALED_SIGN),
    ),
    "masks": (choices.INDEPENDENT, "shared"),
    "noise": (choices.INDEPENDENT, "shared", "frozen", "skewed"),
    "initialization": ("common", choices.DISTINCT_STARTS),
}
# The defaults in words, which mean the same.
SYNONYMS = {"masks": ("independent", "iid"), "noise": ("independent", "iid", "gaussian", "normal")}


def unknown_choice(trial: Trial) -> str:
    """Describe the first option whose value no recursion knows; empty if there is none."""
    # A user may have added a speed model.
    speeds = (*SPEED_MODELS, choices.STALEST_VIEWS, choices.ONLY_WORKER_0)
    for name, known in {**_CHOICES, "speeds": speeds}.items():
        value = getattr(trial, name)
        if value not in (*known, *SYNONYMS.get(name, ())):
            return f"unknown {name} {value!r}; choose from {', '.join(known)}"
    return ""
