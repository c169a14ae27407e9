"""Compressed gossip reaches consensus if it compresses differences (CHOCO), not models.

Theorem     choco: |X_t - J X_0| <= r^t V, V^2 = |X_0 - J X_0|^2 + sqrt(1 - delta) |X_0 - H_0|^2,
            where H_0 is the initial reference; r < 1 at any compression ratio if the consensus step
            size gamma is small enough
Problem     workers start from different models and only average, with a gamma that roughly
            minimizes r. Both variants send a tenth of the model's bytes per round
Measured    final consensus distance relative to the bound, with and without reference vectors.
            Without them the compression error is proportional to the model and does not vanish.
            The bound is loose, so the contraction per round must also be within `TOLERANCE` of
            that of uncompressed gossip: the references converge faster than the models
Broken if   the reference vectors are lost, gamma is wrong, or there are fewer levels than claimed
Notation    X: the workers' models, one per row | J X: their mean | delta = 1 / (1 + omega)
"""

from dataclasses import dataclass, replace

import numpy as np

from bench.harness.jobs import Job, Outcomes
from bench.harness.judge import Decision, Verdict
from bench.harness.wrappers import PureAveraging
from bench.output.series import Plot, line, mean_line
from mpiddl.arrays import Array
from mpiddl.problems.quadratic import isotropic_quadratic
from mpiddl_extras.experiments import Claim, ClaimBudget, find_theorem, register
from mpiddl_extras.experiments.judge import (
    Subject,
    check_bound,
    check_close,
    require_control_fails,
    worst,
)
from theory.common.choices import INITIAL_MODEL_ERROR, INITIAL_SPREAD
lazy from theory.communication.mixing import lam
lazy from theory.testbed.compressor_constants import error_constants
lazy from theory.testbed.graph_constants import compressed_gossip_constants

WORKERS = 4
GRAPH = "ring"
GAMMA = 0.28
LEVELS = 16
ENTRIES = 100
ROUNDS = 60
TOLERANCE = 0.01  # relative, of the contraction per round
VARIANT = f"bsp / gossip:{GRAPH},gamma={GAMMA} / {{}} / whole / sgd:1"


def _problem(seed: int) -> PureAveraging:
    return PureAveraging(isotropic_quadratic(WORKERS, seed, d=ENTRIES))


@register("compressed_gossip")
@dataclass(frozen=True)
class CompressedGossip(Claim):
    """The claim, for channels that compress differences to a reference or the models themselves."""

    with_reference: str = f"diff+qsgd:{LEVELS}"
    without_reference: str = f"qsgd:{LEVELS}"

    subject = Subject("gossip of compressed differences reaches consensus", "choco")

    def jobs(self, budget: ClaimBudget) -> list[Job]:
        """Return two runs per seed."""
        jobs = []
        for channel in dict.fromkeys((self.with_reference, self.without_reference)):
            text = VARIANT.format(channel)
            jobs += budget.seed_jobs(("compressed_gossip", channel), text, _problem, ROUNDS)
        return jobs

    def judge(self, outcomes: Outcomes, budget: ClaimBudget) -> Verdict:
        """Check that CHOCO meets the bound and plain compressed gossip violates it."""
        names = self.with_reference, self.without_reference
        groups = [budget.seed_outcomes(outcomes, "compressed_gossip", channel) for channel in names]
        distances = [[np.sqrt(run.curve["consensus2"]) for run in runs] for runs in groups]
        bounds = np.array([consensus_bounds(seed) for seed in budget.all_seeds])
        main, control = (
            check_bound(self.subject, [run[-1] for run in runs], bounds[:, -1])
            for runs in distances
        )

        # The contraction per round is the geometric mean over the second half of the run.
        half = ROUNDS // 2
        exact = lam(f"{GRAPH},gamma={GAMMA}", WORKERS)
        rates = [(run[-1] / run[-1 - half]) ** (1 / half) for run in distances[0]]
        verdict = check_close(self.subject, rates, exact, "", TOLERANCE)
        if (bounded := require_control_fails(main, control)).decision is not Decision.HOLDS:
            verdict = worst([verdict, bounded])

        reason = (
            f"contraction per round {np.mean(rates):.4f} / {exact:.4f} without compression, "
            f"tolerance {TOLERANCE:.0%}; consensus distance / bound {main.measured:.2g}, and "
            f"{control.measured:.2g} when compressing models; n = {WORKERS}, "
            f"{budget.describe(WORKERS)}"
        )

        rounds = np.arange(1, ROUNDS + 1)
        lines = []
        for name, by_seed in zip(names, distances, strict=True):
            after_start = [curve[1:] for curve in by_seed]
            lines.append(mean_line(name, rounds, after_start))
        lines.append(line("bound", rounds, bounds.mean(axis=0), "bound"))
        plot = Plot("Compressed gossip", "round", "|X - J X|", tuple(lines), log_y=True)
        return replace(verdict, reason=reason).with_plots(plot)


def consensus_bounds(seed: int) -> Array:
    """Return the bound after 1, 2, .. rounds; the initial reference is x0."""
    problem = _problem(seed)
    offsets = np.stack([problem.batch(worker, 0) for worker in range(WORKERS)])
    centred = offsets - offsets.mean(axis=0)

    symbols = compressed_gossip_constants(f"{GRAPH},gamma={GAMMA}", WORKERS)
    symbols["delta"] = 1 / (1 + error_constants("qsgd", LEVELS, ENTRIES)["omega"])
    symbols[INITIAL_SPREAD] = float(np.sqrt((centred**2).sum() / WORKERS))
    symbols[INITIAL_MODEL_ERROR] = float(np.sqrt((offsets**2).sum() / WORKERS))
    return np.array([find_theorem("choco").at(T=T, **symbols) for T in range(1, ROUNDS + 1)])
