"""Gradient descent attains its worst-case bound.

Theorem     gd-convex: f(x_T) - f* <= L R2 / (4 T gam L + 2), which is tight
Problem     the worst-case Huber function for T steps, linear until the last iterate. Workers are
            heterogeneous (zeta2 = 1), which does not affect the mean gradient
Measured    f(x_T) - f* without noise, which equals the bound up to rounding
Broken if   the step size or the number of steps is wrong
"""

from dataclasses import dataclass
from math import sqrt

import numpy as np

from bench.harness.jobs import Job, Outcomes
from bench.harness.judge import Verdict
from bench.output.series import Plot, line
from mpiddl.problems.huber import Huber
from mpiddl_extras.experiments import Claim, ClaimBudget, find_theorem, make_run, register
from mpiddl_extras.experiments.judge import Subject, check_equal

WORKERS = 4
ROUNDS = 40
STEP_SIZE = 0.5
DIM = 10
TOLERANCE = 1e-9  # relative


@register("worst_case")
@dataclass(frozen=True)
class WorstCase(Claim):
    """The claim; the run uses `step_size`, the bound assumes `STEP_SIZE`."""

    step_size: float = STEP_SIZE

    subject = Subject("gradient descent attains its worst-case bound", "gd-convex")

    def jobs(self, budget: ClaimBudget) -> list[Job]:
        """Return one run; the seed does not matter."""
        # The quadratic part is so narrow that the iterates stay outside it for all T steps.
        width = 1 / sqrt(DIM) / (2 * ROUNDS * STEP_SIZE + 1)
        problem = Huber(WORKERS, budget.seed, d=DIM, c=width, sigma2=0.0, zeta2=1.0)
        text = f"bsp / allreduce / identity / whole / sgd:{self.step_size}"
        return [budget.job(("worst_case", self.step_size), make_run(text, problem, ROUNDS))]

    def judge(self, outcomes: Outcomes, budget: ClaimBudget) -> Verdict:
        """Compare the final f - f* with the bound."""
        theorem = find_theorem(self.subject.theorem)
        rounds = np.arange(ROUNDS + 1)
        bounds = [theorem.at(T=T, gam=STEP_SIZE, L=1, R2=1) for T in rounds[1:].tolist()]
        gaps = outcomes["worst_case", self.step_size].curve["loss"]

        reason = (
            f"f(x) - f* after {ROUNDS} rounds on the Huber function, relative tolerance "
            f"{TOLERANCE:g}; n = {WORKERS}"
        )
        tolerance = TOLERANCE * bounds[-1]
        verdict = check_equal(self.subject, bounds[-1], [float(gaps[-1])], reason, tolerance)

        lines = (
            line("measured", rounds, gaps),
            line("bound for T steps", rounds[1:], bounds, "bound"),
        )
        return verdict.with_plots(Plot("The worst case", "round", "f(x) - f*", lines, log_y=True))
