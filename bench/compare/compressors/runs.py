"""The step-size sweep of the compressors, scored by the loss within a byte budget.

The budget is the traffic of uncompressed SGD in a quarter of the rounds, so a compressor gets up to
four times as many rounds. Contractions run with error feedback, unbiased compressors with and
without it, and the others (such as signs) with SGD and with sign descent.
"""

from collections.abc import Hashable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import product
from math import inf
from typing import NamedTuple

import numpy as np

from bench.compare.compressors.guarantees import guarantee_kind
from bench.harness.jobs import Job, Outcome, Outcomes
from bench.harness.sweep import Sweep, cached_problem
from bench.harness.variants import DEFAULT_PROBLEMS, STEP_SIZE_GRIDS
from mpiddl.compression import compressors
from mpiddl.errors import ConfigurationError
from mpiddl.train import Run
from mpiddl.variant import Variant

WORKERS = 4
SNAPSHOTS = 32
IDENTITY = "identity"
SIGN_STEP = 0.01  # step size of sign descent, relative to that of SGD

Case = tuple[str, str]  # problem and compressor
Chosen = Mapping[Case, str]  # the best variant string of each case


@dataclass(frozen=True)
class TrainingCurve:
    """A compressor's best variant on a problem, and its mean curve of loss against bytes."""

    variant: str
    bytes: tuple[float, ...]
    loss: tuple[float, ...]


class _CurveInBudget(NamedTuple):
    """One run's bytes and f - f* at its snapshots within the byte budget."""

    sent: list[float]
    gaps: list[float]


def candidate_variants(text: str, step_size: float) -> Iterator[str]:
    """Yield the variant strings to try for the compressor `text`."""
    guarantee = guarantee_kind(compressors.parse(text))
    if guarantee != "contraction":
        yield f"bsp / allreduce:reduce=auto / {text} / whole / sgd:{step_size:g}"
    if guarantee != "neither" and text != IDENTITY:
        yield f"bsp / allreduce:reduce=auto / ef+{text} / whole / sgd:{step_size:g}"
    if guarantee == "neither":
        yield f"bsp / allreduce:reduce=auto / {text} / whole / signs:{SIGN_STEP * step_size:g}"


class CompressorSweep:
    """The training runs of the compressors `texts`, with at most `steps` rounds each."""

    def __init__(self, texts: Sequence[str], steps: int, seeds: int) -> None:
        self.steps = steps
        self.seeds = seeds

        self.variants: dict[Case, list[str]] = {}  # the candidates of each case that has any
        for problem, text in product(DEFAULT_PROBLEMS, dict.fromkeys((IDENTITY, *texts))):
            if runnable := list(self._runnable(problem, text)):
                self.variants[problem, text] = runnable

    def _runnable(self, problem: str, text: str) -> Iterator[str]:
        for step_size in STEP_SIZE_GRIDS[problem]:
            for variant in candidate_variants(text, step_size):
                try:
                    self._run((problem, text), variant, 0).check(WORKERS)
                except ConfigurationError:  # incompatible compressor and optimizer
                    continue
                yield variant

    def _run(self, case: Case, variant: str, seed: int) -> Run:
        snapshot_period = max(1, self.steps // SNAPSHOTS)
        problem = cached_problem(case[0], WORKERS, seed)
        return Run(Variant.parse(variant), problem, self.steps, snapshot_period)

    def _key(self, case: Case, variant: str, seed: int) -> Hashable:
        return "compressors", self.steps, case[0], variant, seed

    @property
    def _sweep(self) -> Sweep[Case, str]:
        variants = self.variants
        return Sweep(variants, variants.__getitem__, range(self.seeds), self._key, self._run)

    def tuning_jobs(self) -> list[Job]:
        """Return the tuning runs: every candidate variant with the first seed."""
        return self._sweep.tuning_jobs()

    def choose(self, finished: Outcomes) -> Chosen:
        """Return the variant with the lowest loss, by problem and compressor."""

        def final_loss(case: Case, outcome: Outcome) -> float:
            loss = self._curve_in_budget(finished, case[0], outcome).gaps[-1]
            return loss if np.isfinite(loss) else inf

        return self._sweep.choose(finished, final_loss)

    def final_jobs(self, chosen: Chosen) -> list[Job]:
        """Return the final runs: the best variants with every seed."""
        return self._sweep.final_jobs(chosen)

    def curves(self, finished: Outcomes, chosen: Chosen) -> dict[tuple[str, str], TrainingCurve]:
        """Return the mean training curves, by problem and compressor."""
        result = {}
        for (problem, text), outcomes in self._sweep.outcomes(chosen, finished).items():
            variant = chosen[problem, text]
            curves = [self._curve_in_budget(finished, problem, outcome) for outcome in outcomes]
            length = min(len(curve.gaps) for curve in curves)
            loss = np.mean([curve.gaps[:length] for curve in curves], axis=0)
            sent = curves[0].sent[:length]
            result[problem, text] = TrainingCurve(variant, tuple(sent), tuple(loss.tolist()))
        return result

    def _curve_in_budget(
        self, finished: Outcomes, problem: str, outcome: Outcome
    ) -> _CurveInBudget:
        """Return the bytes and f - f* of `outcome` at the snapshots within the byte budget."""
        key = self._key((problem, IDENTITY), self.variants[problem, IDENTITY][0], 0)
        uncompressed = finished[key].curve
        in_budget = outcome.curve["bytes"] <= uncompressed["bytes"][-1] / 4
        f_star = outcome.job.run.problem.constants.f_star or 0.0
        sent = outcome.curve["bytes"][in_budget]
        gaps = outcome.curve["loss"][in_budget] - f_star
        return _CurveInBudget(sent.tolist(), gaps.tolist())
