"""The critical staleness: the s that adds 25% error, as a function of n and sigma2.

Theorem     asgd-nonconvex with variance sigma2 / n and constant delay s. The largest s at which the
            bound applies and is within 25% of its value at s = 0 must add at most 25% measured
            error. theory.testbed.exact.delays gives the exact error, hence the critical s to
            one grid step
Problem     f = |x|^2 / 2 with additive noise, started at the minimum; each all-reduce is applied s
            rounds late (Pipe-SGD: ssp:s / allreduce). The step size is the one that bsp-nonconvex
            recommends for `HORIZON` rounds from f(x0) - f* = 1/2: with more workers or less noise
            it is larger, and tolerates less delay
Measured    the mean of |x_t|^2 over the second half of the run, where x_t is the model after t
            updates, relative to s = 0 with the same noise
Broken if   updates are applied later than claimed
"""

from dataclasses import dataclass
from functools import cache
from itertools import product
from math import inf, isfinite, sqrt

import numpy as np

from bench.harness.jobs import Job, Outcome, Outcomes
from bench.harness.judge import Verdict
from mpiddl.problems import Problem
from mpiddl.problems.quadratic import isotropic_quadratic
from mpiddl_extras.experiments import (
    Claim,
    ClaimBudget,
    delayed_errors,
    find_theorem,
    make_run,
    register,
)
from mpiddl_extras.experiments.critical import MAX_SEEDS, GridPoint, WorkerNoiseGrid
from mpiddl_extras.experiments.judge import Subject

STALENESS = (0, 1, 2, 4, 8, 16)
UPDATES = 48
BURN_IN = 24
DIM = 1000
HORIZON = 2048  # rounds for which the step size is tuned
DELTA = 0.5  # f(x0) - f* for which it is tuned
GRID = WorkerNoiseGrid((2, 6, 16), (0.1, 1.0, 10.0))
QUICK_GRID = WorkerNoiseGrid((2, 8), (1.0,))
VARIANT = "ssp:{} / allreduce:naive / identity / whole / sgd:{}"


def tuned_step_size(n: int, sigma2: float) -> float:
    """Return the step size that bsp-nonconvex recommends for L = 1."""
    return min(1.0, sqrt(2 * DELTA * n / (HORIZON * sigma2)))


@cache
def problem(n: int, seed: int, sigma2: float) -> Problem:
    """Return the problem, started at its minimum."""
    return isotropic_quadratic(n, seed, sigma2=sigma2, d=DIM, radius=0.0)


@register("critical_staleness")
@dataclass(frozen=True)
class CriticalStaleness(Claim):
    """The claim; the prediction scales each staleness s by `scale`."""

    scale: float = 1.0

    subject = Subject(
        "the bound's staleness adds at most 25% error; critical s as predicted", "asgd-nonconvex"
    )

    def jobs(self, budget: ClaimBudget) -> list[Job]:
        """Return one simulated run per (n, sigma2), s and seed."""
        jobs = []
        grid = QUICK_GRID if budget.quick else GRID
        for (n, sigma2), s in product(grid.points, STALENESS):
            text = VARIANT.format(s, tuned_step_size(n, sigma2))
            for seed in budget.all_seeds[:MAX_SEEDS]:
                run = make_run(text, problem(n, seed, sigma2), UPDATES + s)
                jobs.append(Job(("critical_staleness", n, sigma2, s, seed), run))
        return jobs

    def judge(self, outcomes: Outcomes, budget: ClaimBudget) -> Verdict:
        """Check the critical staleness at every (n, sigma2)."""
        grid = QUICK_GRID if budget.quick else GRID
        points = {}
        for n, sigma2 in grid.points:  # with one problem, the lines need no label
            points["", n, sigma2] = self.point(outcomes, budget, n, sigma2)
        return grid.judge(self.subject, points, parameter="Delay", unit="s in rounds", log_y=False)

    def point(self, outcomes: Outcomes, budget: ClaimBudget, n: int, sigma2: float) -> GridPoint:
        """Return the measured and predicted errors at one (n, sigma2)."""
        key = "critical_staleness", n, sigma2
        errors = [  # x_t is reached in round t + s
            [mean_error(outcomes[*key, s, seed], BURN_IN + s, UPDATES + s) for s in STALENESS]
            for seed in budget.all_seeds[:MAX_SEEDS]
        ]

        assumed = [round(self.scale * s) for s in STALENESS]
        step_size = tuned_step_size(n, sigma2)
        noise = sigma2 / n
        bounds = [error_bound(step_size, noise, s) for s in assumed]
        exact = [exact_error(step_size, noise, s) for s in assumed]
        return GridPoint(n, STALENESS, errors, bounds, exact)


def mean_error(run: Outcome, first: int, end: int) -> float:
    """Return the mean of |x|^2 over the rounds `first` .. `end` - 1; inf if the run diverged."""
    result = float(run.curve["distance2"][first:end].mean())
    return result if isfinite(result) and not run.diverged else inf


def error_bound(step_size: float, noise: float, s: int) -> float:
    """Return the bound on the mean of |x_t|^2, inf where it does not apply."""
    theorem = find_theorem("asgd-nonconvex")
    delay_terms = dict.fromkeys(("taumax", "tauC", "tauavg"), s)
    symbols = dict(T=UPDATES, gam=step_size, L=1.0, sigma2=noise, Delta=0.0, **delay_terms)
    return inf if theorem.violated_conditions(**symbols) else theorem.at(**symbols)


@cache
def exact_error(step_size: float, noise: float, s: int) -> float:
    """Return the mean of E|x_t|^2 over t = BURN_IN .. UPDATES - 1."""
    read_at = np.maximum(np.arange(UPDATES) - s, 0)
    return float(delayed_errors(read_at, step_size, 1, noise)[BURN_IN:UPDATES].mean())
