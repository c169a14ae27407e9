"""The names that the recursions accept as a trial's options."""

from theory.common import choices
from theory.testbed.algorithms import Algorithm
from theory.testbed.recursions.events import SPEED_MODELS
from theory.testbed.trial import Trial

_WITH_SIZE = ("topk", "damped", choices.AMPLIFIED_TOP_K, "randk", "qsgd")
# The values of the options that are names. Problems and graphs check their own.
_CHOICES = {
    "optimizer": ("sgd", choices.SIGN_SGD, "clipped"),
    "gossip": (choices.STEP_THEN_MIX, choices.MIX_THEN_STEP),
    "compressor": ("identity", *_WITH_SIZE, choices.SCALED_SIGN, choices.UNSCALED_SIGN),
    "masks": (choices.INDEPENDENT, "shared"),
    "noise": (choices.INDEPENDENT, "shared", "frozen", "skewed"),
    "initialization": ("common", choices.DISTINCT_STARTS),
}
_ALGORITHMS = Algorithm.__subclasses__()
_OPTIONS = {name for algorithm in _ALGORITHMS for name in algorithm.options}
# The defaults in words, which mean the same.
SYNONYMS = {"masks": ("independent", "iid"), "noise": ("independent", "iid", "gaussian", "normal")}
_OFF = SYNONYMS | {"residual_weight": (0,)}


def unknown_choice(trial: Trial) -> str:
    """Describe the first option whose value no recursion knows, or that the algorithm lacks."""
    records = ", ".join(x.__name__ for x in _ALGORITHMS)
    if type(trial.algorithm) not in _ALGORITHMS:
        return f"unknown algorithm {trial.algorithm!r}; give an instance of one of {records}"

    # A user may have added a speed model.
    speeds = (*SPEED_MODELS, choices.STALEST_VIEWS, choices.ONLY_WORKER_0)
    for name, known in {**_CHOICES, "speeds": speeds}.items():
        value = getattr(trial, name)
        if value not in (*known, *SYNONYMS.get(name, ())):
            others = f", or set `algorithm` to one of {records}" if name == "gossip" else ""
            return f"unknown {name} {value!r}; choose from {', '.join(known)}{others}"

    for name in sorted(_OPTIONS - {*trial.algorithm.options}):
        if getattr(trial, name) not in (getattr(Trial, name), *_OFF.get(name, ())):
            others = ", ".join(x.__name__ for x in _ALGORITHMS if name in x.options)
            own = type(trial.algorithm).__name__
            return f"unused option {name}: {own} ignores it, so set `algorithm` to one of {others}"
    if "staleness" in trial.algorithm.options and trial.staleness is None:
        return "unset option staleness: give the bound of SSP, or inf for ASP"
    if trial.compressor in _WITH_SIZE and trial.k < 1:
        return f"unset option k: give the entries or levels of {trial.compressor}"
    if trial.compressor != "identity" and trial.gossip == choices.MIX_THEN_STEP:
        return "unused option gossip: with a compressor, the workers step before they mix"
    return ""
