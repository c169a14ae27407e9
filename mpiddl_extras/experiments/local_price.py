"""On a non-quadratic objective, local steps increase the loss, within the bound.

Theorem     local-sgd-convex-iid bounds the mean over steps of f(xbar_t) - f*, where xbar is the
            average model
Problem     softplus. All workers share f, but f' is nonlinear, so worker drift shifts the average
            model. On a quadratic, H would have no effect
Measured    that mean relative to the bound; and H = 8 must be worse than H = 1 with the same noise
Broken if   workers average after every step, so that H has no effect
"""

from dataclasses import dataclass, replace
from functools import partial

import numpy as np

from bench.harness.jobs import Job, Outcome, Outcomes
from bench.harness.judge import Verdict
from bench.output.series import Plot, line, mean_line
from mpiddl.problems.softplus import Softplus
from mpiddl_extras.experiments import Claim, ClaimBudget, find_theorem, register
from mpiddl_extras.experiments.judge import Subject, check_bound, require_control_fails

WORKERS = 4
STEPS = 160
STEP_SIZE = 0.4
SIGMA2 = 40.0
DIM = 40
PROBLEM = partial(Softplus, WORKERS, sigma2=SIGMA2, d=DIM)  # of a seed
VARIANT = "local:{} / allreduce / identity / whole / sgd:{}"


@register("local_steps_error")
@dataclass(frozen=True)
class LocalPrice(Claim):
    """The claim; runs use `periods`, bounds use `claimed`, and the last period is checked."""

    periods: tuple[int, ...] = (1, 4, 8)
    claimed: tuple[int, ...] = (1, 4, 8)

    subject = Subject("local steps raise the loss within the bound", "local-sgd-convex-iid")

    def jobs(self, budget: ClaimBudget) -> list[Job]:
        """Return one run per period and seed."""
        jobs = []
        for period in dict.fromkeys(self.periods):
            key = ("local_price", period)
            text = VARIANT.format(period, STEP_SIZE)
            rounds = STEPS // period
            jobs += budget.seed_jobs(key, text, PROBLEM, rounds, eval_every=None, traced=True)
        return jobs

    def judge(self, outcomes: Outcomes, budget: ClaimBudget) -> Verdict:
        """Compare the loss at the longest period with the bound and with period 1."""
        gaps = [
            [mean_gap(outcomes["local_price", period, seed]) for period in self.periods]
            for seed in budget.all_seeds
        ]
        bounds = [gap_bound(period) for period in self.claimed]

        # The control takes the gap of H = 1 as its bound, which the longest period must exceed.
        longest = [row[-1] for row in gaps]
        vs_bound = check_bound(self.subject, longest, bounds[-1])
        vs_bsp = check_bound(self.subject, longest, [row[0] for row in gaps])
        reason = (
            f"(f(xbar) - f*) / bound, H = {self.claimed[-1]}; it is {vs_bsp.measured:.3g} times "
            f"that of H = 1; n = {WORKERS}, {budget.describe(WORKERS)}"
        )

        lines = (
            mean_line("measured", self.claimed, gaps),
            line(self.subject.theorem, self.claimed, bounds, "bound"),
        )
        plot = Plot("Loss of local steps", "H", "f(xbar) - f*", lines, log_x=True, log_y=True)
        return replace(require_control_fails(vs_bound, vs_bsp), reason=reason).with_plots(plot)


def mean_gap(run: Outcome) -> float:
    """Return the mean over steps of f(xbar) - f*."""
    problem = run.job.run.problem
    means = np.mean([trace.query_points for trace in run.traces], axis=0)
    losses = [problem.loss(x) for x in means]
    return float(np.mean(losses)) - (problem.constants.f_star or 0.0)


def gap_bound(period: int) -> float:
    """Return the bound for `period` local steps."""
    problem = PROBLEM(0)
    offset = problem.start() - problem.optimum
    L = problem.constants.L or 0.0
    R2 = float(offset @ offset)
    theorem = find_theorem(LocalPrice.subject.theorem)
    return theorem.at(n=WORKERS, T=STEPS, H=period, gam=STEP_SIZE, L=L, sigma2=SIGMA2, R2=R2)
