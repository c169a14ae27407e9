"""The options that the questions of `run` read. `bench.run.options` parses them."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from bench.harness.variants import VariantSpec
from bench.options import FolderOptions
from bench.options.data import DataOptions
from mpiddl.system import extras

# The options that only some parts of the default run read: the field, and those parts.
PART_OPTIONS = {
    "--variant": ("variant_specs", ("curves", "fastest")),
    "--problem": ("problems", ("curves", "laws", "fastest")),
    "--sharding": ("sharding", ("curves", "laws", "fastest")),
    "--steps": ("steps", ("curves", "fastest")),
    "--grid": ("grid", ("curves", "fastest")),
    "--device": ("device", ("curves",)),
    "--network": ("network", ("curves",)),
    "--compute": ("compute", ("curves",)),
    "--stragglers": ("run_stragglers", ("curves",)),
    "--target": ("target", ("curves",)),
}


@dataclass(frozen=True)
class QuestionOptions(DataOptions, FolderOptions):
    """What a run trains, and how. Each problem has its own table."""

    only: tuple[str, ...] = ()  # the parts to run
    variant_specs: tuple[VariantSpec, ...] = ()
    # `variant_specs` by the text that was typed, which alone tells a recipe from its variant.
    typed_variants: Mapping[str, VariantSpec] = field(default_factory=dict, compare=False)
    device: str = "cpu"
    simulated_workers: int | None = None
    steps: int | None = None  # gradients per worker
    grid: tuple[float, ...] | None = None  # step sizes to try
    seed: int = 0
    seeds: int = 8  # repetitions of each claim
    speedup_seeds: int | None = None  # --seeds as given, since `--only fastest` has its own default
    network: str = "10gbe"  # a name, ALPHA,BETA, a file or "measured"
    compute: float | None = None  # simulated seconds per gradient
    run_stragglers: str | None = None
    target: float | None = None  # the f - f* to reach
    claims: tuple[str, ...] | None = None  # None selects all, and () none
    full: bool = False
    quick: bool = False
    verbose: bool = True  # whether to print every table and column

    @property
    def run_parts(self) -> tuple[str, ...]:
        """The names of the questions that the run asks."""
        raise NotImplementedError

    @property
    def claim_names(self) -> tuple[str, ...]:
        """The names of the claims to test."""
        return tuple(extras.load("bench --claims").claims) if self.claims is None else self.claims
