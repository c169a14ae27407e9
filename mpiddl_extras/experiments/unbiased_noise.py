"""Unbiased compression with independent errors multiplies the variance by 1 + omega.

Theorem     qsgd-nonconvex for errors that are independent across workers; qsgd-nonconvex-shared for
            a shared mask, where averaging reduces the gradient noise but not the compression error
Problem     f = |x|^2 / 2 with additive noise. Random-k has variance omega |x|^2 on every vector, so
            both bounds are equalities once the dropped term f(x_T) - f* is restored
Measured    random-k: the mean of |grad f(x_t)|^2, plus 2 (f(x_T) - f*) / (gam T (2 - gam L c)),
            relative to the bound. QSGD: the mean alone, relative to its bound; at most 1, since
            its omega is a worst case
Broken if   the density differs from the claimed one, or independent masks are in fact shared
Notation    c: 1 + omega / n, or 1 + omega with a shared mask
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial

from bench.harness.jobs import Job, Outcome, Outcomes
from bench.harness.judge import Decision, Verdict
from bench.output.series import LineData, Plot, line, mean_line
from mpiddl.problems.quadratic import isotropic_quadratic
from mpiddl_extras.experiments import Claim, ClaimBudget, find_theorem, register
from mpiddl_extras.experiments.judge import (
    Subject,
    check_attained,
    check_bound,
    require_control_fails,
)
lazy from theory.communication.compressors import ERROR_BOUNDS

WORKERS = 4
ROUNDS = 120
DIM = 160
LEVELS = 8
INDEPENDENT = "qsgd-nonconvex"
SHARED = "qsgd-nonconvex-shared"
VARIANT = "bsp / allreduce / {} / whole / sgd:{}"


@dataclass(frozen=True)
class CompressedRuns:
    """Runs with the compressor `channel` and heterogeneity `zeta2`."""

    channel: str
    step_size: float
    zeta2: float = 0.0

    def jobs(self, budget: ClaimBudget) -> list[Job]:
        """Return one run per seed."""
        text = VARIANT.format(self.channel, self.step_size)
        problem = partial(isotropic_quadratic, WORKERS, d=DIM, zeta2=self.zeta2)
        return budget.seed_jobs(("unbiased", self), text, problem, ROUNDS)

    def runs(self, outcomes: Outcomes, budget: ClaimBudget) -> list[Outcome]:
        """Return the outcome for each seed."""
        return budget.seed_outcomes(outcomes, "unbiased", self)

    def bound(self, theorem: str, omega: float, rounds: int = ROUNDS) -> float:
        """Return the bound after `rounds` rounds, for f = |x|^2 / 2 and |x0| = 1."""
        symbols = {"n": WORKERS, "L": 1.0, "sigma2": 1.0, "zeta2": self.zeta2, "Delta": 0.5}
        return find_theorem(theorem).at(T=rounds, gam=self.step_size, omega=omega, **symbols)

    def dropped_term(self, theorem: str, omega: float, run: Outcome) -> float:
        """Return the term that the proof drops by using f(x_T) >= f*."""
        factor = 1 + (omega / WORKERS if theorem == INDEPENDENT else omega)
        gap = run.curve["loss"][-1]
        return float(2 * gap / (self.step_size * ROUNDS * (2 - self.step_size * factor)))


def mean_square(run: Outcome) -> float:
    """Return the mean of |grad f(x_t)|^2."""
    return float(run.curve["grad_norm2"][:-1].mean())


def omega_of(compressor: str, count: int) -> float:
    """Return the proven omega in dimension `DIM`, for k = `count` entries or s = `count` levels."""
    return ERROR_BOUNDS[compressor].at(b=DIM, k=count, s=count)


def _gradient_line(label: str, runs: Sequence[Outcome]) -> LineData:
    return mean_line(label, range(ROUNDS), [run.curve["grad_norm2"][:-1] for run in runs])


@register("compression_variance")
@dataclass(frozen=True)
class UnbiasedNoise(Claim):
    """The claim for random-k, predicted with k = `claimed`, and for QSGD."""

    randk: CompressedRuns = CompressedRuns("randk:0.25", 0.2, 1.0)
    qsgd: CompressedRuns = CompressedRuns(f"qsgd:{LEVELS}", 0.2, 1.0)
    claimed: int = DIM // 4

    subject = Subject("compression scales the variance by 1 + omega", INDEPENDENT)

    def jobs(self, budget: ClaimBudget) -> list[Job]:
        """Return two runs per seed."""
        return [*self.randk.jobs(budget), *self.qsgd.jobs(budget)]

    def judge(self, outcomes: Outcomes, budget: ClaimBudget) -> Verdict:
        """Check that random-k attains its bound and QSGD stays within its bound."""
        omega = omega_of("randk", self.claimed)
        qsgd_omega = omega_of("qsgd, s > 1", LEVELS)
        runs = self.randk.runs(outcomes, budget)
        qsgd_runs = self.qsgd.runs(outcomes, budget)
        bound = self.randk.bound(INDEPENDENT, omega)
        qsgd_bound = self.qsgd.bound(INDEPENDENT, qsgd_omega)

        # Random-k must equal its bound. QSGD only has to stay below its own.
        with_dropped_term = [
            mean_square(run) + self.randk.dropped_term(INDEPENDENT, omega, run) for run in runs
        ]
        qsgd_squares = [mean_square(run) for run in qsgd_runs]
        qsgd_verdict = check_bound(self.subject, qsgd_squares, qsgd_bound)
        reason = (
            f"randk: mean |grad f|^2 / bound; qsgd, at most 1: {qsgd_verdict.measured:.2g}; "
            f"n = {WORKERS}, {budget.describe(WORKERS)}"
        )
        verdict = check_attained(self.subject, with_dropped_term, bound, reason)
        if verdict.decision is Decision.HOLDS:
            verdict = replace(verdict, decision=qsgd_verdict.decision)

        rounds = range(ROUNDS)
        lines = (
            _gradient_line("randk", runs),
            _gradient_line("qsgd", qsgd_runs),
            line("randk, mean", rounds, bound, "theory"),
            line("qsgd, mean", rounds, qsgd_bound, "bound"),
        )
        plot = Plot("Compressed gradients", "round", "|grad f|^2", lines, log_y=True)
        return verdict.with_plots(plot)


@register("shared_mask_variance")
@dataclass(frozen=True)
class SharedMask(Claim):
    """The claim for random-k with one mask for all workers, predicted with k = `claimed`."""

    shared_mask: CompressedRuns = CompressedRuns("randk:0.25,mask=shared", 0.3)
    claimed: int = DIM // 4

    subject = Subject("errors of a shared mask do not average out", SHARED)

    def jobs(self, budget: ClaimBudget) -> list[Job]:
        """Return one run per seed."""
        return self.shared_mask.jobs(budget)

    def judge(self, outcomes: Outcomes, budget: ClaimBudget) -> Verdict:
        """Check that the shared-mask bound is attained and the independent-mask one violated."""
        omega = omega_of("randk", self.claimed)
        runs = self.shared_mask.runs(outcomes, budget)
        bound = self.shared_mask.bound(SHARED, omega)
        independent_bound = self.shared_mask.bound(INDEPENDENT, omega)

        # The control: these runs must violate the bound for independent masks.
        squares = [mean_square(run) for run in runs]
        control = check_bound(self.subject, squares, independent_bound)
        reason = (
            "mean |grad f|^2 / bound; ratio to the independent-mask bound: "
            f"{control.measured:.2f}; n = {WORKERS}, {budget.describe(WORKERS)}"
        )

        with_dropped_term = [
            mean_square(run) + self.shared_mask.dropped_term(SHARED, omega, run) for run in runs
        ]
        attained = check_attained(self.subject, with_dropped_term, bound, reason)
        verdict = require_control_fails(attained, control)

        rounds = range(ROUNDS)
        lines = (
            _gradient_line("shared mask", runs),
            line("shared mask, mean", rounds, bound, "theory"),
            line("independent masks, mean", rounds, independent_bound, "bound"),
        )
        return verdict.with_plots(Plot("Shared mask", "round", "|grad f|^2", lines, log_y=True))
