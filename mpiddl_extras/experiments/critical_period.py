"""The critical period: how many local steps H add 25% error, by workers n and noise sigma2.

Theorem     local-sgd-convex-iid, local-sgd-nonconvex. The largest H whose bound is within 25% of
            the bound at H = 1 must add at most 25% measured error. Both bounds are loose, so this
            is their practical reading, not a theorem. exact/curvature.py gives the exact error,
            hence the critical H to one grid step
Problem     homogeneous workers: softplus, since H has no effect on quadratics with a common
            Hessian. Heterogeneous workers: f_i = (1 + c_i / 3) |x|^2 / 2 + <s_i, x> with zeta2 = 1,
            whose unequal curvatures bias local SGD. Their bound uses the largest mean gradient
            dissimilarity along the run as zeta2
Measured    f(xbar) - f* and |xbar - x*|^2 respectively, averaged over steps 32 and 64 of a run
            started at the minimum, relative to H = 1 with the same noise
Broken if   the prediction undercounts local steps, or workers average more often than claimed
"""

from dataclasses import dataclass
from functools import cache
from itertools import product
from typing import Any

import numpy as np

from bench.harness.jobs import Job, Outcomes
from bench.harness.judge import Verdict
from mpiddl.problems import Problem
from mpiddl.problems.quadratic import isotropic_quadratic
from mpiddl.problems.softplus import Softplus
from mpiddl_extras.experiments import Claim, ClaimBudget, find_theorem, make_run, register
from mpiddl_extras.experiments.critical import MAX_SEEDS, GridPoint, WorkerNoiseGrid
from mpiddl_extras.experiments.judge import Subject
from mpiddl_extras.experiments.wrappers import AtMinimum, UnequalCurvature
lazy from mpiddl_extras.experiments.exact.curvature import HeterogeneousCurvature as Exact

STEP_SIZE = 0.1
CURVATURE_SPREAD = 1 / 3
PERIODS = (1, 2, 4, 8, 16, 32)
STEPS = 64  # in all, for every H
SNAPSHOT_STEPS = 32  # between snapshots, for every H
GRID = WorkerNoiseGrid((2, 6, 16), (0.5, 5.0, 50.0))
QUICK_GRID = WorkerNoiseGrid((2, 8), (5.0,))
KINDS = IID, NON_IID = "alike", "unlike"
_LABELS = {IID: "iid", NON_IID: "non-iid"}
DIM = {IID: 10, NON_IID: 2000}  # small d: much noise per entry; large d: a precise mean
VARIANT = "local:{} / allreduce:naive / identity / whole / sgd:{}"


@cache
def problem(kind: str, n: int, seed: int, sigma2: float) -> Problem:
    """Return the problem, started at its minimum."""
    if kind == IID:
        return AtMinimum(Softplus(n, seed, sigma2=sigma2, d=DIM[kind]))
    quadratic = isotropic_quadratic(n, seed, sigma2=sigma2, d=DIM[kind], zeta2=1.0, radius=0.0)
    return UnequalCurvature(quadratic, CURVATURE_SPREAD)


@register("critical_period")
@dataclass(frozen=True)
class CriticalPeriod(Claim):
    """The claim; runs use `periods`, the prediction uses `PERIODS` scaled by `scale`."""

    scale: float = 1.0
    periods: tuple[int, ...] = PERIODS

    subject = Subject(
        "the bound's period H adds at most 25% error; critical H as predicted",
        "local-sgd, exact moments",
    )

    def jobs(self, budget: ClaimBudget) -> list[Job]:
        """Return one simulated run per problem, (n, sigma2), H and seed."""
        jobs = []
        periods = dict.fromkeys(self.periods)
        grid = QUICK_GRID if budget.quick else GRID
        for kind, (n, sigma2), H in product(KINDS, grid.points, periods):
            text = VARIANT.format(H, STEP_SIZE)
            rounds = STEPS // H
            eval_every = SNAPSHOT_STEPS // H
            for seed in budget.all_seeds[:MAX_SEEDS]:
                run = make_run(text, problem(kind, n, seed, sigma2), rounds, eval_every)
                jobs.append(Job(("critical_period", kind, n, sigma2, H, seed), run))
        return jobs

    def judge(self, outcomes: Outcomes, budget: ClaimBudget) -> Verdict:
        """Check the critical period at every (n, sigma2) of both problems."""
        grid = QUICK_GRID if budget.quick else GRID
        points = {}
        for kind in KINDS:
            for n, sigma2 in grid.points:
                points[_LABELS[kind], n, sigma2] = self.point(outcomes, budget, kind, n, sigma2)
        return grid.judge(self.subject, points, parameter="H", unit="H")

    def point(
        self, outcomes: Outcomes, budget: ClaimBudget, kind: str, n: int, sigma2: float
    ) -> GridPoint:
        """Return the measured and predicted errors at one (n, sigma2)."""
        key = "critical_period", kind, n, sigma2
        errors = [
            [error(kind, outcomes[*key, H, seed]) for H in self.periods]
            for seed in budget.all_seeds[:MAX_SEEDS]
        ]

        assumed = [max(1, round(self.scale * H)) for H in PERIODS]
        if kind == IID:
            return GridPoint(n, PERIODS, errors, [_iid_bound(n, sigma2, H) for H in assumed])
        bounds, exact = zip(*(_non_iid_prediction(n, sigma2, H) for H in assumed), strict=True)
        return GridPoint(n, PERIODS, errors, bounds, exact)


def error(kind: str, run: Any) -> float:
    """Return the mean error of the snapshots from step `SNAPSHOT_STEPS` on."""
    column = "distance2"
    minimum = 0.0
    if kind == IID:
        column = "loss"
        minimum = run.job.run.problem.constants.f_star
    return float(np.mean(run.curve[column][run.curve["step"] >= SNAPSHOT_STEPS] - minimum))


def _iid_bound(n: int, sigma2: float, H: int) -> float:
    L = Softplus(n, 0).constants.L or 0.0
    symbols = {"n": n, "T": STEPS, "gam": STEP_SIZE, "L": L, "sigma2": sigma2, "R2": 0.0}
    return find_theorem("local-sgd-convex-iid").at(H=H, **symbols)


def _non_iid_prediction(n: int, sigma2: float, H: int) -> tuple[float, float]:
    """Return the bound, and the exact error: the squared bias plus the variance."""
    analysis = Exact(n, CURVATURE_SPREAD, 1.0, sigma2)
    mean, variance = analysis.moments(H, STEPS, STEP_SIZE)
    zeta2 = analysis.heterogeneity(mean, variance)
    bound = find_theorem("local-sgd-nonconvex").at(
        n=n, T=STEPS, H=H, gam=STEP_SIZE, L=analysis.L, sigma2=sigma2, zeta2=zeta2, Delta=0.0
    )
    return bound, float((mean**2 + variance)[SNAPSHOT_STEPS::SNAPSHOT_STEPS].mean())
