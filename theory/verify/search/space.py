"""What a statement leaves free: the coordinates of an instance, and the values of each.

The setting says which parts the algorithm has. Each hypothesis removes values, so a statement that
lacks one is tried on instances that violate it. Values are ordered, and the first is the mildest.
"""

from typing import Any, NamedTuple

from theory.common import choices
from theory.communication.mixing import TIME_VARYING
from theory.proof.setting import ProofSetting
from theory.statement import Assumption
from theory.testbed import algorithms
from theory.theorem import Theorem
from theory.verify.search.problems import CONSTANT, NORMAL, TWO_POINTS

Space = dict[str, tuple[Any, ...]]  # the values of each field of `Point` that may vary

_GROWTH_STEPS = (300, 1200)  # of a run that measures an asymptotic growth factor
_UNITS = (1.0, 2.0**-10, 2.0**-4, 2.0**4, 2.0**10)  # powers of two, which add no rounding error
_SIZES = (0.0, 0.001, 0.03, 0.3, 1.0, 3.0, 30.0, 1000.0)
_PATTERNS = ("halves", "alternating", "outlier", "irregular")
_PARAMETERS: Space = {
    "H": (1, 2, 4, 8, 16, 32, 128, 512),
    choices.WARMUP_STEPS: (0, 1, 4, 16, 64),
    "tau": (0, 1, 2, 4, 8, 16, 32, 128),
    "s": (0, 1, 2, 4, 8, 16, 64),
    "mom": (0.0, 0.3, 0.6, 0.9, 0.97, 0.99),
    choices.CONSENSUS_STEP: (1.0, 0.6, 0.3, 0.1, 0.03, 0.01, 0.001),
}


class Point(NamedTuple):
    """The coordinates of an instance. Short names are those of `theory.symbols`."""

    # The units of curvature and of length.
    L: float = 1.0
    scale: float = 1.0

    # The sources of error, in these units.
    start: float = 0.0
    noise: float = 0.0
    heterogeneity: float = 0.0

    # The objectives; see `theory.verify.search.problems`.
    d: int = 1
    condition: float = 1.0  # the curvature of the first entry over that of the last
    direction: str = "diagonal"  # of the start
    asymmetry: float = 1.0  # the curvature left of 0 over that on the right
    tail: float = 1.0
    width: float = 1.0  # as a share of the largest source of error
    pattern: str = "halves"  # which workers differ from the others
    contrast: float = 1.0  # their curvature over that of the others
    distribution: str = NORMAL
    shared_noise: bool = False

    # The algorithm. An empty name leaves the setting's choice.
    n: int = 1
    T: int = 1  # after the warm-up, and before it is rounded up to whole rounds
    step: float = 1.0  # as a share of the largest that the conditions allow
    H: int = 1
    Tp: int = 0
    tau: int = 0
    s: int = 0
    mom: float = 0.0
    gc: float = 1.0
    graph: str = ""
    damping: float = 1.0  # W is replaced by I + damping (W - I)
    compressor: str = ""
    density: float = 1.0  # k / d
    shared_masks: bool = False
    speeds: str = ""
    takes_turns: bool = False  # a step has the gradient of one worker

    # With these, a change of the `lag` takes T and the step size along.
    in_lags: bool = False  # T counts lags
    limits_step: bool = False  # to the order of 1 / (L lag)

    server_density: float = 1.0  # k / d of the replies, if the server compresses them

    @property
    def lag(self) -> float:
        """Roughly how many steps a gradient takes to reach all workers."""
        density = max(self.density, 1 / self.d) * max(self.server_density, 1 / self.d)
        mixing = self.H / (min(1.0, self.damping) * self.gc * density)
        turns = self.n - 1 if self.takes_turns else 0
        return mixing + turns + self.tau + self.s + self.mom / (1 - self.mom)

    def idle_coordinates(self) -> set[str]:
        """Return the coordinates whose change alone would give the same instance."""
        is_idle = {
            ("condition", "direction", "density", "server_density", "compressor"): self.d == 1,
            ("direction",): not self.start,
            ("width",): self.tail == 1,
            ("distribution", "shared_noise"): not self.noise,
            ("pattern",): not self.heterogeneity and self.contrast == 1,
            ("damping", "s", "speeds", "shared_noise", "shared_masks"): self.n == 1,
            ("graph",): self.n <= 2,
        }
        return {name for names, idle in is_idle.items() if idle for name in names}


def space_of(theorem: Theorem, setting: ProofSetting) -> Space:
    """Return the coordinates that the statement leaves free."""
    space: Space = {
        "scale": _UNITS,
        "start": _SIZES,
        "d": (1, 2, 4, 16, 64),
        "n": (1, 2, 3, 4, 8, 16, 64, 256),
        "T": (1, 2, 3, 4, 8, 16, 32, 64, 128, 512),
    }
    space |= {name: values for name, values in _PARAMETERS.items() if name in setting.parameters}
    space |= _graphs(theorem.assumes, setting)
    space |= _compressors(theorem.assumes, setting)
    space |= _schedules(setting)

    if setting.trial_fields.get("initialization") == choices.DISTINCT_STARTS:
        # Push-sum's imbalance is known for 200 rounds.
        return space | {"heterogeneity": _SIZES, "pattern": _PATTERNS, "T": space["T"][:-1]}

    space["L"] = _UNITS
    space["step"] = (1.0, 0.9, 0.7, *(2.0**-power for power in (1, 2, 3, 4, 5, 6, 8, 10, 13)))
    if theorem.measure.quantity == "GROWTH":
        space["T"] = _GROWTH_STEPS
    return space | _objectives(theorem.assumes, setting) | _noise(theorem.assumes, setting)


def _objectives(assumes: frozenset[Assumption], setting: ProofSetting) -> Space:
    space: Space = {"condition": (1.0, 2.0, 10.0, 1000.0), "direction": ("diagonal", "flattest")}
    if "problem" in setting.trial_fields:  # least squares, whose rows differ by the contrast
        return space | {"contrast": (1.0, 0.3, 0.01)}

    if Assumption.QUADRATIC not in assumes:
        space["asymmetry"] = (1.0, 0.3, 0.01, 3.0, 100.0)
        space["width"] = (1.0, 0.5, 0.25, 0.1, 0.03, 0.003)
        if Assumption.STRONGLY_CONVEX in assumes:
            space["tail"] = (1.0, 0.2)
        elif assumes & {Assumption.CONVEX, Assumption.EACH_CONVEX}:
            space["tail"] = (1.0, 0.0)
        else:
            space["tail"] = (1.0, 0.0, -1.0)

    on_server = isinstance(setting.algorithm, algorithms.Server | algorithms.StaleViews)
    if Assumption.IDENTICAL_OBJECTIVES in assumes or on_server:
        return space
    space |= {"heterogeneity": _SIZES, "pattern": _PATTERNS}
    if Assumption.LINEAR_HETEROGENEITY not in assumes:
        concave = () if Assumption.EACH_CONVEX in assumes else (-0.4, -0.9)
        space["contrast"] = (1.0, 0.3, 0.01, *concave)
    return space


def _noise(assumes: frozenset[Assumption], setting: ProofSetting) -> Space:
    if "problem" in setting.trial_fields:
        distributions: tuple[str, ...] = ("sampled rows",)
    elif "sigma2" not in setting.parameters:
        return {}
    elif Assumption.SYMMETRIC_NOISE in assumes:
        distributions = (NORMAL,)
    elif Assumption.UNBIASED in assumes:
        distributions = (*TWO_POINTS, NORMAL)
    else:
        distributions = (CONSTANT, *TWO_POINTS, NORMAL)

    space: Space = {"noise": _SIZES, "distribution": distributions}
    if Assumption.INDEPENDENT not in assumes and "noise" not in setting.trial_fields:
        space["shared_noise"] = (True, False)
    return space


def _graphs(assumes: frozenset[Assumption], setting: ProofSetting) -> Space:
    """Return other graphs than the setting's, if a hypothesis describes the graph."""
    fields = setting.trial_fields
    if "m" in setting.parameters or fields.get("topology") in TIME_VARYING:
        return {"n": (2, 4, 8, 16, 64, 256)}
    if fields.get("topology", "complete") == "complete":
        return {}

    undirected = ("complete", "star", "ring", "path")
    if Assumption.COLUMN_STOCHASTIC in assumes:
        return {"graph": ("ring", choices.PUSH_SUM_STAR, choices.PUSH_SUM_RING)}
    if Assumption.RANDOM_MIXING in assumes:
        return {"graph": undirected}
    if not assumes & {Assumption.MIXING, Assumption.SYMMETRIC_MIXING, Assumption.GRADIENT_WEIGHTS}:
        return {}

    space: Space = {"graph": (*undirected, "exponential")}
    has_consensus_step = choices.CONSENSUS_STEP in setting.parameters
    if (
        not isinstance(setting.algorithm, algorithms.Choco | algorithms.DCD)
        and not has_consensus_step
    ):
        space["damping"] = (1.0, 1.9, 1.45, 0.5, 0.1, 0.03, 0.01, 0.003)
    return space


def _compressors(assumes: frozenset[Assumption], setting: ProofSetting) -> Space:
    """Return other compressors than the setting's, if a hypothesis describes the compressor."""
    fields = setting.trial_fields
    if fields.get("compressor", "identity") == "identity":
        return {}

    space: Space = {"density": (1.0, 0.9, 0.5, 0.25, 0.0)}
    if Assumption.SERVER_CONTRACTION in assumes:
        space["server_density"] = space["density"]
    if Assumption.SHARED_MASK in assumes:
        return space | {"compressor": ("randk",), "shared_masks": (True,)}
    if Assumption.UNBIASED_COMPRESSION in assumes:
        if Assumption.INDEPENDENT_COMPRESSION not in assumes and "masks" not in fields:
            space["shared_masks"] = (True, False)
        return space | {"compressor": ("randk", "qsgd")}
    if Assumption.CONTRACTION in assumes:
        return space | {"compressor": ("topk", choices.SCALED_SIGN)}

    kept = max(1, fields.get("k", 0))
    return {"d": (kept, 2 * kept, 8 * kept)}


def _schedules(setting: ProofSetting) -> Space:
    if isinstance(setting.algorithm, algorithms.Pairwise):
        return {"takes_turns": (True,)}
    if not {choices.NUM_WORKERS, "s"} & set(setting.parameters):
        return {}

    space: Space = {"s": _PARAMETERS["s"], "takes_turns": ("s" not in setting.parameters,)}
    if "speeds" in setting.algorithm.options and "speeds" not in setting.trial_fields:
        stalest = (choices.STALEST_VIEWS,) if choices.DISTANCE_BOUND in setting.parameters else ()
        space["speeds"] = (choices.EQUAL_SPEEDS, "random", choices.ONE_STRAGGLER, *stalest)
    return space
