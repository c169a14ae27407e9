"""Linear speedup: the stationary error of n workers falls as 1/n.

Theorem     bsp-sc-const; its bound is attained on f = |x|^2 / 2 with additive noise, and tends to
            gam sigma2 / (n L (2 - gam L)) for large T
Measured    log-log slope against n of the mean of |x_t - x*|^2 after a burn-in, for n = 1, 2, 4, ..
            workers; groups of n ranks run concurrently
Regime      noise-dominated: the initial error decays by (1 - gam L)^(2 BURN_IN) = 6e-8 during the
            burn-in
Broken if   the workers share their noise: the slope is then 0
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from bench.harness.jobs import Job, Outcomes
from bench.harness.judge import Verdict
from bench.output.series import Plot, line, mean_line
from mpiddl.problems import Problem
from mpiddl.problems.quadratic import isotropic_quadratic
from mpiddl_extras.experiments import Claim, ClaimBudget, find_theorem, rate_exponent, register
from mpiddl_extras.experiments.judge import Subject, check_exponent

VARIANT = "bsp / allreduce / identity / whole / sgd:0.5"
STEP_SIZE = 0.5
ROUNDS = 24
BURN_IN = 12
MIN_WORKERS = 8  # n goes at least this far: a slope through fewer points is unreliable


@register("linear_speedup")
@dataclass(frozen=True)
class LinearSpeedup(Claim):
    """The claim on `problem(workers, seed)`."""

    problem: Callable[[int, int], Problem] = partial(isotropic_quadratic, d=400)

    subject = Subject("n workers divide the variance by n", "bsp-sc-const")

    def sizes(self, ranks: int) -> list[int]:
        """Return the powers of two up to the larger of `ranks` and `MIN_WORKERS`."""
        return [1 << k for k in range(max(ranks, MIN_WORKERS).bit_length())]

    def jobs(self, budget: ClaimBudget) -> list[Job]:
        """Return one run per size and seed."""
        jobs = []
        for n in self.sizes(budget.ranks):
            problem = partial(self.problem, n)
            jobs += budget.seed_jobs(("linear_speedup", n), VARIANT, problem, ROUNDS)
        return jobs

    def judge(self, outcomes: Outcomes, budget: ClaimBudget) -> Verdict:
        """Compare the slope in n with the theorem's exponent."""
        theorem = find_theorem(self.subject.theorem)
        sizes = self.sizes(budget.ranks)

        # The mean of |x_t - x*|^2 after the burn-in, by seed and number of workers.
        errors = [
            [outcomes["linear_speedup", n, seed].curve["distance2"][BURN_IN:].mean() for n in sizes]
            for seed in budget.all_seeds
        ]
        reason = (
            f"slope of the error over n = {sizes[0]} .. {sizes[-1]}, {budget.describe(MIN_WORKERS)}"
        )
        verdict = check_exponent(self.subject, sizes, errors, rate_exponent(theorem, "n"), reason)

        bounds = [
            theorem.at(n=n, T=ROUNDS, gam=STEP_SIZE, L=1, mu=1, R2=1, sigma2=1) for n in sizes
        ]
        lines = mean_line("measured", sizes, errors), line(theorem.name, sizes, bounds, "theory")
        plot = Plot("Stationary error", "workers n", "|x - x*|^2", lines, log_x=True, log_y=True)
        return verdict.with_plots(plot)
