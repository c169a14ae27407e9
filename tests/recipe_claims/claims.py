"""A claim about a recipe, and its verdict from tuned runs of the recipe and a baseline."""

import tomllib
from collections.abc import Callable
from dataclasses import dataclass
from math import isfinite, nan
from pathlib import Path
from statistics import fmean

from mpiddl.recipes import recipes
from mpiddl.variant import Variant
from tests.recipe_claims.runs import Result, Setup

CLAIMS = Path(__file__).with_suffix(".toml")
FOLLOW_UP = "follow_up"  # the group of claims that were chosen after a miss, and are not counted
SEEDS = (0, 1, 2)  # the first one also chooses the step sizes
MAX_DOUBLINGS = 8  # ends the search for a step size if every run diverges

Runner = Callable[[Variant, Setup, int], Result]


@dataclass(frozen=True)
class Claim:
    """What a recipe must reach beside a baseline: dense training, or its own ablation."""

    name: str
    group: str
    recipe: str
    statement: str
    setup: Setup
    variant: str  # a recipe with its options, or a variant string; RATE stands for the step size
    baseline: str
    rates: list[float]  # the step sizes of both, or where their search starts
    limits: dict[str, float]  # on `measures`: the largest loss, and the least of the others
    tuned: bool = True
    abstract: str = ""  # the paper's own figure, if it was read in the abstract
    note: str = ""  # what is known about a miss

    def missed_limits(self, result: Result, baseline: Result) -> list[str]:
        """Return the measures that miss their limits; all of them if a run diverged."""
        if not isfinite(result.loss + baseline.loss):
            return list(self.limits)

        measured = measures(result, baseline)
        missed = []
        for name, limit in self.limits.items():
            is_met = measured[name] <= limit if name == "loss" else measured[name] >= limit
            if not is_met:
                missed.append(name)
        return missed


def measures(result: Result, baseline: Result) -> dict[str, float]:
    """Return the ratios that a claim can limit."""
    return {
        "loss": result.loss / baseline.loss,
        "message_saving": result.message_saving,
        "total_saving": baseline.bytes_per_step / result.bytes_per_step,
        "speedup": baseline.time / result.time if result.time else nan,
    }


@dataclass(frozen=True)
class Runs:
    """One variant at its chosen step size, with a result for each seed."""

    rate: float
    results: list[Result]

    @property
    def mean(self) -> Result:
        """The mean over the seeds."""
        return Result(*map(fmean, zip(*self.results, strict=True)))


@dataclass(frozen=True)
class Verdict:
    """A claim with its runs. It holds if the means over the seeds miss no limit."""

    claim: Claim
    recipe: Runs
    baseline: Runs

    @property
    def missed(self) -> list[str]:
        """The measures that miss their limits."""
        return self.claim.missed_limits(self.recipe.mean, self.baseline.mean)

    @property
    def passing_seeds(self) -> int:
        """How many seeds meet all limits on their own."""
        pairs = zip(self.recipe.results, self.baseline.results, strict=True)
        return sum(not self.claim.missed_limits(*pair) for pair in pairs)


def read_claims() -> dict[str, Claim]:
    """Return all claims by name."""
    tables = tomllib.loads(CLAIMS.read_text())
    setups = {name: Setup(name, **fields) for name, fields in tables["setups"].items()}

    claims = {}
    for group, members in tables["claims"].items():
        for name, fields in members.items():
            fields["setup"] = setups[fields["setup"]]
            fields.setdefault("recipe", fields["variant"].partition(":")[0])
            claims[name] = Claim(name, group, **fields)
    return claims


def variant_at(text: str, rate: float, setup: Setup) -> Variant:
    """Return the recipe or variant string `text` with a step size and the setup's schedule."""
    if "RATE" not in text:
        name, _, options = text.partition(":")
        text = f"{name}:RATE,{options}".rstrip(",")

    schedule = f"@cosine:{setup.steps}" if setup.cosine_decay else ""
    text = text.replace("RATE", f"{rate:g}{schedule}")
    return Variant.parse(text) if "/" in text else recipes.parse(text)


def tune(loss_at: Callable[[float], float], rate: float) -> float:
    """Halve or double `rate` until neither lowers the loss."""
    for factor in (0.5, 2):
        for _ in range(MAX_DOUBLINGS):
            loss = loss_at(rate)
            if isfinite(loss) and loss <= loss_at(factor * rate):
                break
            rate *= factor
    return rate


def judge(claim: Claim, run: Runner) -> Verdict:
    """Tune the recipe and its baseline alike, and run both with every seed."""

    def runs_of(text: str, rate: float) -> Runs:
        def result_at(rate: float, seed: int = SEEDS[0]) -> Result:
            return run(variant_at(text, rate, claim.setup), claim.setup, seed)

        if claim.tuned:
            rate = tune(lambda rate: result_at(rate).loss, rate)
        return Runs(rate, [result_at(rate, seed) for seed in SEEDS])

    rate, baseline_rate = claim.rates
    return Verdict(claim, runs_of(claim.variant, rate), runs_of(claim.baseline, baseline_rate))
