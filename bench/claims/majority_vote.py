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

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import ClassVar

import numpy as np

from bench.claims import Budget, claims, find_theorem
from bench.harness.jobs import Job, Outcomes
from bench.harness.judge import Subject, Verdict, check_exponent
from bench.output.series import Series, line, mean_line
from mpiddl.problems import Problem
from mpiddl.problems.huber import PseudoHuber
from mpiddl.train import Run
from mpiddl.variant import Variant

WORKERS, ROUNDS, STEP_SIZE = (7, 15, 31), 16, 1e-3
VARIANT = f"bsp / ps:servers=1,down=diff+sign / signs / whole / signs:{STEP_SIZE}"
DIM, TIP = 2000, 0.01  # dimension, and width of the cone's smoothed tip
SLOPES = np.geomspace(0.003, 3, DIM)  # the noise has standard deviation 1
CONE = partial(PseudoHuber, spectrum=SLOPES / TIP, c=TIP, sigma2=DIM, radius=DIM**0.5)


@dataclass(frozen=True)
class MajorityVote:
    """The claim; `problem` builds the problem from a number of workers and a seed."""

    problem: Callable[[int, int], Problem] = CONE

    subject: ClassVar[Subject] = Subject("majority-vote error falls as n^(-1/2)", "sign-majority")

    def jobs(self, budget: Budget) -> Sequence[Job]:
        """Return one run per size and seed."""
        variant = Variant.parse(VARIANT)
        return [
            budget.job(
                ("majority_vote", n, seed), Run(variant, self.problem(n, seed), ROUNDS, ROUNDS)
            )
            for n in WORKERS
            for seed in budget.all_seeds
        ]

    def judge(self, outcomes: Outcomes, budget: Budget) -> Verdict:
        """Compare the slope in n with that of the bound's noise floor."""
        theorem = find_theorem(self.subject.theorem)
        losses = [
            [outcomes["majority_vote", n, seed].curve["loss"] for n in WORKERS]
            for seed in budget.all_seeds
        ]
        costs = [
            [SLOPES.sum() - (f[0] - f[-1]) / (STEP_SIZE * ROUNDS) for f in row] for row in losses
        ]
        floors = [theorem.at(n=n, T=1, gam=1, Delta=0, L1=0, s1=DIM) for n in WORKERS]
        reason = f"slope of the cost of sign errors, n = 7 .. 31, {budget.describe(WORKERS[0] + 1)}"
        lines = mean_line("measured", WORKERS, costs), line(theorem.name, WORKERS, floors, "bound")
        return check_exponent(self.subject, WORKERS, costs, -0.5, reason).with_plots(
            Series("Sign errors", "workers n", "cost of sign errors", lines, log_x=True, log_y=True)
        )


claims.register("majority_vote")(MajorityVote())
