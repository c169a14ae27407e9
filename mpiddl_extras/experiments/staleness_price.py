"""A delay of s rounds increases the stationary error by an exactly known amount.

Theorem     theory.testbed.exact.delays: the second moments of x_{t+1} = x_t - gam mean_i
            g_i(x_{t-s}) on quadratics. They grow with s and diverge at gam L = 2 sin(pi / (4 s +
            2))
Problem     f = |x|^2 / 2 with additive noise, started at the minimum; each all-reduce is applied s
            rounds late (Pipe-SGD: ssp:s / allreduce)
Measured    the mean of |x_t|^2 after a burn-in, relative to its exact value, for every s. At the
            largest s it must differ from the delay-free value
Broken if   updates are applied earlier or later than claimed
"""

from dataclasses import dataclass, replace
from functools import partial

import numpy as np

from bench.harness.jobs import Job, Outcomes
from bench.harness.judge import Verdict
from bench.output.series import Plot, line, mean_line
from mpiddl.arrays import Array
from mpiddl.problems.quadratic import isotropic_quadratic
from mpiddl_extras.experiments import Claim, ClaimBudget, delayed_errors, register
from mpiddl_extras.experiments.judge import Subject, check_attained, require_control_fails, worst

WORKERS = 2
DIM = 200
STEP_SIZE = 0.1
ROUNDS = 120
BURN_IN = 40
STALENESS = (0, 1, 2, 4, 8)


@register("staleness_error")
@dataclass(frozen=True)
class StalenessPrice(Claim):
    """The claim; runs use the `actual` staleness values, predictions the `claimed` ones."""

    actual: tuple[int, ...] = STALENESS
    claimed: tuple[int, ...] = STALENESS

    subject = Subject(
        "the error at staleness s matches the exact analysis", "theory.testbed.exact.delays"
    )

    def jobs(self, budget: ClaimBudget) -> list[Job]:
        """Return one run per staleness and seed."""
        problem = partial(isotropic_quadratic, WORKERS, d=DIM, radius=0.0)
        jobs = []
        for s in dict.fromkeys(self.actual):
            text = f"ssp:{s} / allreduce / identity / whole / sgd:{STEP_SIZE}"
            jobs += budget.seed_jobs(("staleness_price", s), text, problem, ROUNDS)
        return jobs

    def judge(self, outcomes: Outcomes, budget: ClaimBudget) -> Verdict:
        """Compare the error at every staleness with its exact value."""
        groups = [budget.seed_outcomes(outcomes, "staleness_price", s) for s in self.actual]
        errors = [[run.curve["distance2"][BURN_IN:-1].mean() for run in runs] for runs in groups]
        expected = [exact_errors(s)[BURN_IN:].mean() for s in self.claimed]
        verdicts = [
            check_attained(self.subject, samples, value)
            for samples, value in zip(errors, expected, strict=True)
        ]
        main = worst(verdicts)

        # The control: at the longest delay, the error must differ from that without a delay.
        longest = self.claimed[-1]
        control = check_attained(self.subject, errors[-1], exact_errors(0)[BURN_IN:].mean())
        reason = (
            f"mean |x_t|^2 / exact value, s = {self.claimed[verdicts.index(main)]}; s = "
            f"{longest} vs. s = 0: {control.measured:.2f}; n = {WORKERS}, "
            f"{budget.describe(WORKERS)}"
        )

        lines = (
            mean_line("measured", self.claimed, list(np.transpose(errors))),
            line("exact", self.claimed, expected, "theory"),
        )
        plot = Plot("Cost of staleness", "staleness s in rounds", "|x|^2", lines)
        return replace(require_control_fails(main, control), reason=reason).with_plots(plot)


def exact_errors(s: int) -> Array:
    """Return E|x_t|^2 for t < T, (T,); round T, which drains the pipeline, is excluded."""
    read_at = np.maximum(np.arange(ROUNDS) - s, 0)
    errors = delayed_errors(read_at, STEP_SIZE, DIM, sigma2=1.0 / WORKERS)
    return errors[read_at]  # in round t, a worker holds the model with t - s updates
