"""Under symmetric noise, the cost of sign errors in a majority vote falls as n^(-1/2).

Theorem     sign-majority: the decrease per step falls short of gam |grad f|_1 by at most sqrt(3/n)
            s1 gam
Problem     a cone with a constant gradient, whose entries range from far below the noise to far
            above it
Measured    log-log slope against n = 7, 15, 31 of the cost
            |grad f(x_0)|_1 - (f(x_0) - f(x_T)) / (gam T). For Gaussian noise the cost scales as E
            |median of n samples|, which is proportional to n^(-1/2) within 3% for n >= 7
Broken if   the workers share their noise: the vote is then no better than one worker's sign
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

import numpy as np

from bench.harness.jobs import Job, Outcomes
from bench.harness.judge import Verdict
from bench.output.series import Plot, line, mean_line
from mpiddl.problems import Problem
from mpiddl.problems.huber import PseudoHuber
from mpiddl_extras.experiments import Claim, ClaimBudget, find_theorem, register
from mpiddl_extras.experiments.judge import Subject, check_exponent

WORKERS = (7, 15, 31)
ROUNDS = 16
STEP_SIZE = 1e-3
# Workers send unscaled signs, and the server steps along the sign of their mean.
VARIANT = f"bsp / ps:servers=1,down=diff+sign / signs / whole / signs:{STEP_SIZE}"
DIM = 2000
TIP = 0.01  # width of the cone's smoothed tip
GRADIENT = np.geomspace(0.003, 3, DIM)  # the noise of each entry has standard deviation 1
CONE = partial(PseudoHuber, spectrum=GRADIENT / TIP, c=TIP, sigma2=DIM, radius=DIM**0.5)


@register("majority_vote")
@dataclass(frozen=True)
class MajorityVote(Claim):
    """The claim on `problem(workers, seed)`."""

    problem: Callable[[int, int], Problem] = CONE

    subject = Subject("majority-vote error falls as n^(-1/2)", "sign-majority")

    def jobs(self, budget: ClaimBudget) -> list[Job]:
        """Return one run per size and seed."""
        jobs = []
        for n in WORKERS:
            key = ("majority_vote", n)
            problem = partial(self.problem, n)
            jobs += budget.seed_jobs(key, VARIANT, problem, ROUNDS, eval_every=ROUNDS)
        return jobs

    def judge(self, outcomes: Outcomes, budget: ClaimBudget) -> Verdict:
        """Compare the slope in n with that of the bound's noise floor."""
        theorem = find_theorem(self.subject.theorem)
        costs = [
            [_sign_error_cost(outcomes["majority_vote", n, seed].curve["loss"]) for n in WORKERS]
            for seed in budget.all_seeds
        ]

        # With Delta = L1 = 0, only the bound's noise term remains.
        floors = [theorem.at(n=n, T=1, gam=1, Delta=0, L1=0, s1=DIM) for n in WORKERS]
        reason = f"slope of the cost of sign errors, n = 7 .. 31, {budget.describe(WORKERS[0] + 1)}"
        lines = mean_line("measured", WORKERS, costs), line(theorem.name, WORKERS, floors, "bound")
        return check_exponent(self.subject, WORKERS, costs, -0.5, reason).with_plots(
            Plot("Sign errors", "workers n", "cost of sign errors", lines, log_x=True, log_y=True)
        )


def _sign_error_cost(losses: Any) -> float:
    """Return |grad f|_1 - (f(x_0) - f(x_T)) / (gam T), which is 0 if every sign is right."""
    return float(GRADIENT.sum() - (losses[0] - losses[-1]) / (STEP_SIZE * ROUNDS))
