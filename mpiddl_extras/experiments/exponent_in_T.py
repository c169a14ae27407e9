"""Convergence rates in T: T^(-1/2) with a tuned step size, T^(-1) under strong convexity.

Theorem     bsp-convex, gam = sqrt(R2 n / (T sigma2)): the mean of f(x_t) - f* falls as T^(-1/2);
            ef-sgd-convex: the same rate for top-k of half the entries with error feedback;
            bsp-sc-decreasing, gam_t = 1/(mu (t + a)): |x_T - x*|^2 falls as T^(-1)
Problem     f = |x|^2 / 2 with additive noise, on which the T^(-1) bound is attained; with a = 1,
            x_T is the mean of T noise samples
Measured    log-log slope of the error against T
Regime      noise-dominated. gam L is 0.1 at the smallest T (0.05 with error feedback) and
            decreases, so the step size is never capped; gam L T >= 6, so the initial error has
            decayed. Error feedback therefore needs a larger T: before that the variance is still
            building up, which flattens the slope
Broken if   the step size does not scale as prescribed: a constant one gives slope 0
"""

from dataclasses import dataclass
from functools import partial
from typing import Any

from bench.harness.jobs import Job, Outcomes
from bench.harness.judge import Verdict
from bench.output.series import Plot, line, mean_line
from mpiddl.problems.quadratic import isotropic_quadratic
from mpiddl_extras.experiments import (
    Claim,
    ClaimBudget,
    claims,
    find_theorem,
    rate_exponent,
    register,
)
from mpiddl_extras.experiments.judge import Subject, check_exponent

VARIANT = "bsp / allreduce / {} / whole / sgd:{}"
MULTIPLES = 1, 2, 4, 8  # of `min_rounds`
T_DECREASING = (16, 32, 64, 128, 256)
DIM = 1000
DENSITY = 0.5  # top-k density of the error-feedback runs


@register("convergence_tuned_step")
@dataclass(frozen=True)
class TunedStepRate(Claim):
    """The rate of runs whose step size is tuned to their length T.

    The step size is `first_step_size` at T = `min_rounds` and scales as T^`power`.
    """

    power: float = -0.5
    workers: int = 2
    compressor: str = "identity"
    first_step_size: float = 0.1
    min_rounds: int = 64
    subject: Subject = Subject("with a tuned step the error falls as T^(-1/2)", "bsp-convex")

    @property
    def lengths(self) -> list[int]:
        """The run lengths T."""
        return [factor * self.min_rounds for factor in MULTIPLES]

    @property
    def sigma2(self) -> float:
        """The gradient variance for which `first_step_size` is the tuned one at the smallest T."""
        return self.workers / (self.min_rounds * self.first_step_size**2)

    def step_size_for(self, T: int) -> float:
        """Return the step size for a run of T rounds."""
        return self.first_step_size * float((T / self.min_rounds) ** self.power)

    def jobs(self, budget: ClaimBudget) -> list[Job]:
        """Return one run per T and seed."""
        problem = partial(isotropic_quadratic, self.workers, d=100, sigma2=self.sigma2)
        jobs = []
        for T in self.lengths:
            text = VARIANT.format(self.compressor, self.step_size_for(T))
            jobs += budget.seed_jobs(("tuned", self.compressor, self.power, T), text, problem, T)
        return jobs

    def judge(self, outcomes: Outcomes, budget: ClaimBudget) -> Verdict:
        """Check the slope of the mean suboptimality against T."""
        theorem = find_theorem(self.subject.theorem)
        n = self.workers
        symbols = {"n": n, "L": 1.0, "R2": 1.0, "sigma2": self.sigma2}
        symbols |= {"zeta2": 0.0, "delta": DENSITY}
        bounds = [theorem.at(T=T, gam=self.step_size_for(T), **symbols) for T in self.lengths]

        # The mean of f(x_t) - f* over t < T, by seed and run length; f* is 0.
        key = "tuned", self.compressor, self.power
        gaps = [
            [outcomes[*key, T, seed].curve["loss"][:-1].mean() for T in self.lengths]
            for seed in budget.all_seeds
        ]
        reason = (
            f"slope over T = {self.lengths[0]} .. {self.lengths[-1]}, n = {n}, {budget.describe(n)}"
        )
        exponent = rate_exponent(theorem, "T")
        verdict = check_exponent(self.subject, self.lengths, gaps, exponent, reason)

        lines = (
            mean_line("measured", self.lengths, gaps),
            line(theorem.name, self.lengths, bounds, "bound"),
        )
        plot = Plot("Mean suboptimality", "rounds T", "f(x) - f*", lines, log_x=True, log_y=True)
        return verdict.with_plots(plot)


@register("convergence_decreasing_step")
@dataclass(frozen=True)
class DecreasingStepRate(Claim):
    """The rate within a single run."""

    lr_schedule: str = "1@decay:1"
    workers: int = 4

    subject = Subject("with step size 1/t the error falls as 1/T", "bsp-sc-decreasing")

    def jobs(self, budget: ClaimBudget) -> list[Job]:
        """Return one run per seed."""
        key = ("decreasing", self.lr_schedule)
        text = VARIANT.format("identity", self.lr_schedule)
        problem = partial(isotropic_quadratic, self.workers, d=DIM)
        return budget.seed_jobs(key, text, problem, T_DECREASING[-1], eval_every=4)

    def judge(self, outcomes: Outcomes, budget: ClaimBudget) -> Verdict:
        """Check the slope of the error against T along each run."""
        theorem = find_theorem(self.subject.theorem)
        n = self.workers
        runs = budget.seed_outcomes(outcomes, "decreasing", self.lr_schedule)
        errors = [self.errors(run.curve) for run in runs]
        bounds = [theorem.at(n=n, T=T, L=1, mu=1, R2=1, sigma2=1, a=1) for T in T_DECREASING]

        where = f"T = {T_DECREASING[0]} .. {T_DECREASING[-1]}"
        reason = f"slope over {where}, n = {n}, {budget.describe(n)}"
        exponent = rate_exponent(theorem, "T")
        verdict = check_exponent(self.subject, T_DECREASING, errors, exponent, reason)

        lines = (
            mean_line("measured", T_DECREASING, errors),
            line(theorem.name, T_DECREASING, bounds, "theory"),
        )
        plot = Plot("Error", "rounds T", "|x - x*|^2", lines, log_x=True, log_y=True)
        return verdict.with_plots(plot)

    def errors(self, curve: Any) -> list[float]:
        """Return |x_T - x*|^2 at every T."""
        return [curve["distance2"][curve["clock"] == T][0] for T in T_DECREASING]


WITH_FEEDBACK = Subject("top-k with error feedback keeps the T^(-1/2) rate", "ef-sgd-convex")

claims.register("convergence_error_feedback")(
    TunedStepRate(
        compressor=f"ef+topk:{DENSITY}", first_step_size=0.05, min_rounds=256, subject=WITH_FEEDBACK
    )
)
