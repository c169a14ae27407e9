"""On a non-quadratic objective, local steps increase the loss, within the bound.

Theorem     local-sgd-convex-iid bounds the mean over steps of f(xbar_t) - f*, where xbar is the
            average model
Problem     softplus. All workers share f, but f' is nonlinear, so worker drift shifts the average
            model. On a quadratic, H would have no effect
Measured    that mean relative to the bound; and H = 8 must be worse than H = 1 with the same noise
Broken if   workers average after every step, so that H has no effect
Notation    H: local steps | gam: step size | sigma2: gradient variance | R2 = |x0 - x*|^2
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import ClassVar

import numpy as np

from bench.claims import Budget, claims
from bench.harness.jobs import Found, Job, Outcome
from bench.harness.judge import Subject, Verdict, bound, told_apart
from bench.output.series import Series, line, measured
from mpiddl.problems.softplus import Softplus
from mpiddl.train import Run
from mpiddl.variant import Variant

WORKERS, STEPS, STEP_SIZE, SIGMA2, DIM = 4, 160, 0.4, 40.0, 40
VARIANT = "local:{} / allreduce / identity / whole / sgd:{}"


@dataclass(frozen=True)
class LocalPrice:
    """The claim; runs use `periods`, bounds use `claimed`, and the last period is checked."""

    periods: tuple[int, ...] = (1, 4, 8)
    claimed: tuple[int, ...] = (1, 4, 8)

    subject: ClassVar[Subject] = Subject(
        "local steps raise the loss within the bound", "local-sgd-convex-iid"
    )

    def jobs(self, budget: Budget) -> Sequence[Job]:
        """Return one run per period and seed."""
        # watched: record iterates and gradients in `traces`
        return [
            budget.job(
                ("local_price", period, seed),
                Run(
                    Variant.parse(VARIANT.format(period, STEP_SIZE)),
                    Softplus(WORKERS, seed, sigma2=SIGMA2, d=DIM),
                    STEPS // period,
                ),
                watched=True,
            )
            for period in dict.fromkeys(self.periods)
            for seed in budget.all_seeds
        ]

    def judge(self, found: Found, budget: Budget) -> Verdict:
        """Compare the loss at the longest period with the bound and with period 1."""
        # found: the outcomes of all jobs, by key
        gaps = [
            [gap(found["local_price", period, seed]) for period in self.periods]
            for seed in budget.all_seeds
        ]
        limits = [limit(period) for period in self.claimed]
        longest = [row[-1] for row in gaps]
        vs_bound = bound(self.subject, longest, [limits[-1]] * len(longest), "")
        vs_bsp = bound(self.subject, longest, [row[0] for row in gaps], "")
        # told: the number of seeds and where they ran, as text
        reason = (
            f"(f(xbar) - f*) / bound, H = {self.claimed[-1]}; it is {vs_bsp.measured:.3g} times "
            f"that of H = 1; n = {WORKERS}, {budget.told(WORKERS)}"
        )
        lines = (
            measured("measured", self.claimed, gaps),
            line(self.subject.theorem, self.claimed, limits, "bound"),
        )
        # told_apart: the second verdict is a negative control and must fail
        # drawn: with plots attached
        return replace(told_apart(vs_bound, vs_bsp), reason=reason).drawn(
            Series("Loss of local steps", "H", "f(xbar) - f*", lines, log_x=True, log_y=True)
        )


def gap(run: Outcome) -> float:
    """Return the mean over steps of f(xbar) - f*."""
    problem = run.job.run.problem
    means = np.mean([trace.y for trace in run.traces], axis=0)  # y: a worker's model at each step
    losses = [problem.loss(x) for x in means]
    return float(np.mean(losses)) - (problem.constants.f_star or 0.0)


def limit(period: int) -> float:
    """Return the bound for `period` local steps."""
    from theory.catalogue import THEOREMS

    problem = Softplus(WORKERS, 0, sigma2=SIGMA2, d=DIM)
    offset = problem.start() - problem.optimum
    return THEOREMS[LocalPrice.subject.theorem].at(
        n=WORKERS,
        T=STEPS,
        H=period,
        gam=STEP_SIZE,
        L=problem.constants.L or 0.0,
        sigma2=SIGMA2,
        R2=float(offset @ offset),
    )


claims.register("local_price")(LocalPrice())
