"""Unbiased compression with independent errors multiplies the variance by 1 + omega.

Theorem     qsgd-nonconvex for errors that are independent across workers; qsgd-nonconvex-shared for
            a shared mask, where averaging reduces the gradient noise but not the compression error
Problem     f = |x|^2 / 2 with additive noise. Random-k has variance omega |x|^2 on every vector, so
            both bounds are equalities once the dropped term f(x_T) - f* is restored
Measured    the mean of |grad f(x_t)|^2 + 2 (f(x_T) - f*) / (gam T (2 - gam L c)), with c as in the
            bound, relative to the bound; at most 1 for QSGD, whose omega is a worst case
Broken if   the density differs from the claimed one, or independent masks are in fact shared
Notation    c: 1 + omega / n, or 1 + omega with a shared mask | gam: step size |
            sigma2: gradient variance | Delta = f(x0) - f* |
            omega: relative variance of an unbiased compressor
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import ClassVar

from bench.claims import Budget, claims
from bench.harness.jobs import Found, Job, Outcome
from bench.harness.judge import Subject, Verdict, attained, bound, told_apart
from bench.output.series import Line, Series, line, measured
from mpiddl.problems.quadratic import iso
from mpiddl.train import Run
from mpiddl.variant import Variant

WORKERS, ROUNDS, DIM, LEVELS = 4, 120, 160, 8
INDEPENDENT, SHARED = "qsgd-nonconvex", "qsgd-nonconvex-shared"
VARIANT = "bsp / allreduce / {} / whole / sgd:{}"


@dataclass(frozen=True)
class Words:
    """Runs with the compressor `channel`, step size `gam` and heterogeneity `zeta2`."""

    channel: str
    gam: float
    zeta2: float = 0.0

    def jobs(self, budget: Budget) -> list[Job]:
        """Return one run per seed."""
        variant = Variant.parse(VARIANT.format(self.channel, self.gam))
        # iso: the quadratic |x|^2 / 2
        return [
            budget.job(
                ("unbiased", self, seed),
                Run(variant, iso(WORKERS, seed, d=DIM, zeta2=self.zeta2), ROUNDS, every=1),
            )
            for seed in budget.all_seeds
        ]

    def runs(self, found: Found, budget: Budget) -> list[Outcome]:
        """Return the outcome for each seed."""
        # found: the outcomes of all jobs, by key
        return [found["unbiased", self, seed] for seed in budget.all_seeds]

    def limit(self, theorem: str, omega: float, clocks: int = ROUNDS) -> float:
        """Return the bound after `clocks` rounds, for f = |x|^2 / 2 and |x0| = 1."""
        from theory.catalogue import THEOREMS

        symbols = {"n": WORKERS, "L": 1.0, "sigma2": 1.0, "zeta2": self.zeta2, "Delta": 0.5}
        return THEOREMS[theorem].at(T=clocks, gam=self.gam, omega=omega, **symbols)

    def left(self, theorem: str, omega: float, run: Outcome) -> float:
        """Return the term that the proof drops by using f(x_T) >= f*."""
        factor = 1 + (omega / WORKERS if theorem == INDEPENDENT else omega)
        gap = run.curve["loss"][-1]
        return float(2 * gap / (self.gam * ROUNDS * (2 - self.gam * factor)))


def mean_square(run: Outcome) -> float:
    """Return the mean of |grad f(x_t)|^2."""
    return float(run.curve["grad_norm2"][:-1].mean())


def omega_of(compressor: str, count: int) -> float:
    """Return the proven omega in dimension D, for k = `count` entries or s = `count` levels."""
    from theory.compressors import CONSTANTS

    return CONSTANTS[compressor].at(b=DIM, k=count, s=count)


def _gradient_line(label: str, runs: Sequence[Outcome]) -> Line:
    """Return a plot line of |grad f(x_t)|^2 against t."""
    squares = [run.curve["grad_norm2"][:-1] for run in runs]
    return measured(label, range(ROUNDS), squares)


@dataclass(frozen=True)
class UnbiasedNoise:
    """The claim for random-k (`entries`, predicted with k = `claimed`) and QSGD (`levels`)."""

    entries: Words = Words("randk:0.25", 0.2, 1.0)
    levels: Words = Words(f"qsgd:{LEVELS}", 0.2, 1.0)
    claimed: int = DIM // 4

    subject: ClassVar[Subject] = Subject(
        "compression scales the variance by 1 + omega", INDEPENDENT
    )

    def jobs(self, budget: Budget) -> Sequence[Job]:
        """Return two runs per seed."""
        return [*self.entries.jobs(budget), *self.levels.jobs(budget)]

    def judge(self, found: Found, budget: Budget) -> Verdict:
        """Check that random-k attains its bound and QSGD stays within its bound."""
        omega, qsgd_omega = omega_of("randk", self.claimed), omega_of("qsgd, s > 1", LEVELS)
        runs, qsgd_runs = self.entries.runs(found, budget), self.levels.runs(found, budget)
        limit, qsgd_limit = (
            self.entries.limit(INDEPENDENT, omega),
            self.levels.limit(INDEPENDENT, qsgd_omega),
        )
        with_dropped_term = [
            mean_square(run) + self.entries.left(INDEPENDENT, omega, run) for run in runs
        ]
        qsgd_verdict = bound(
            self.subject, [mean_square(run) for run in qsgd_runs], [qsgd_limit] * len(qsgd_runs), ""
        )
        # told: the number of seeds and where they ran, as text
        reason = (
            f"randk: mean |grad f|^2 / bound; qsgd, at most 1: {qsgd_verdict.measured:.2g}; "
            f"n = {WORKERS}, {budget.told(WORKERS)}"
        )
        # attained: tests that the ratio of two means is 1
        verdict = attained(self.subject, with_dropped_term, [limit] * len(runs), reason)
        if verdict.outcome is qsgd_verdict.outcome.HOLDS:
            verdict = replace(verdict, outcome=qsgd_verdict.outcome)
        rounds = range(ROUNDS)
        # drawn: with plots attached
        return verdict.drawn(
            Series(
                "Compressed gradients",
                "round",
                "|grad f|^2",
                (
                    _gradient_line("randk", runs),
                    _gradient_line("qsgd", qsgd_runs),
                    line("randk, mean", rounds, limit, "theory"),
                    line("qsgd, mean", rounds, qsgd_limit, "bound"),
                ),
                log_y=True,
            )
        )


@dataclass(frozen=True)
class SharedMask:
    """The claim for random-k with one mask for all workers, predicted with k = `claimed`."""

    words: Words = Words("randk:0.25,mask=shared", 0.3)
    claimed: int = DIM // 4

    subject: ClassVar[Subject] = Subject("errors of a shared mask do not average out", SHARED)

    def jobs(self, budget: Budget) -> Sequence[Job]:
        """Return one run per seed."""
        return self.words.jobs(budget)

    def judge(self, found: Found, budget: Budget) -> Verdict:
        """Check that the shared-mask bound is attained and the independent-mask one violated."""
        omega, runs = omega_of("randk", self.claimed), self.words.runs(found, budget)
        limit, independent_limit = (
            self.words.limit(SHARED, omega),
            self.words.limit(INDEPENDENT, omega),
        )
        squares = [mean_square(run) for run in runs]
        broken = bound(self.subject, squares, [independent_limit] * len(runs), "")
        reason = (
            f"mean |grad f|^2 / bound; ratio to the independent-mask bound: {broken.measured:.2f}; "
            f"n = {WORKERS}, {budget.told(WORKERS)}"
        )
        with_dropped_term = [mean_square(run) + self.words.left(SHARED, omega, run) for run in runs]
        # told_apart: the second verdict is a negative control and must fail
        verdict = told_apart(
            attained(self.subject, with_dropped_term, [limit] * len(runs), reason), broken
        )
        rounds = range(ROUNDS)
        return verdict.drawn(
            Series(
                "Shared mask",
                "round",
                "|grad f|^2",
                (
                    _gradient_line("shared mask", runs),
                    line("shared mask, mean", rounds, limit, "theory"),
                    line("independent masks, mean", rounds, independent_limit, "bound"),
                ),
                log_y=True,
            )
        )


claims.register("unbiased_noise")(UnbiasedNoise())
claims.register("unbiased_noise_shared")(SharedMask())
