"""The critical density: the k/d that adds 25% error, as a function of n and sigma2.

Theorem     ef-sgd-nonconvex with delta = k/d. The lowest density at which the bound applies and is
            within 25% of its value at density 1 must add at most 25% measured error.
            exact/masks.py gives the exact error, hence the critical density to one grid
            step
Problem     f = |x|^2 / 2 with additive noise, started at the minimum; independent random-k with
            error feedback (ef+randk:k/d). The step size is the one that bsp-nonconvex recommends
            for a fixed horizon: with more workers or less noise it is larger, and tolerates less
            sparsification
Measured    the mean of |x_t|^2 over the second half of the run, relative to density 1 with the same
            noise
Broken if   fewer entries are sent than claimed
"""

from dataclasses import dataclass
from itertools import product
from math import inf

from bench.harness.jobs import Job, Outcomes
from bench.harness.judge import Verdict
from mpiddl_extras.experiments import Claim, ClaimBudget, find_theorem, make_run, register
from mpiddl_extras.experiments.critical import MAX_SEEDS, GridPoint, WorkerNoiseGrid
from mpiddl_extras.experiments.critical_staleness import mean_error, problem, tuned_step_size
from mpiddl_extras.experiments.judge import Subject
lazy from mpiddl_extras.experiments.exact.masks import random_mask_distances

RATIOS = (1, 2, 4, 8, 20)  # compression ratios d/k
ROUNDS = 64
BURN_IN = 32
GRID = WorkerNoiseGrid((2, 4), (0.1, 0.5))
QUICK_GRID = WorkerNoiseGrid((2,), (0.1,))
VARIANT = "bsp / allreduce / ef+randk:{} / whole / sgd:{}>sgd:1"


@register("critical_density")
@dataclass(frozen=True)
class CriticalDensity(Claim):
    """The claim; the prediction scales each compression ratio by `scale`."""

    scale: float = 1.0

    subject = Subject(
        "the bound's density adds at most 25% error; critical density as predicted",
        "ef-sgd-nonconvex",
    )

    def jobs(self, budget: ClaimBudget) -> list[Job]:
        """Return one simulated run per (n, sigma2), density and seed."""
        jobs = []
        grid = QUICK_GRID if budget.quick else GRID
        for (n, sigma2), ratio in product(grid.points, RATIOS):
            text = VARIANT.format(1 / ratio, tuned_step_size(n, sigma2))
            for seed in budget.all_seeds[:MAX_SEEDS]:
                run = make_run(text, problem(n, seed, sigma2), ROUNDS)
                jobs.append(Job(("critical_density", n, sigma2, ratio, seed), run))
        return jobs

    def judge(self, outcomes: Outcomes, budget: ClaimBudget) -> Verdict:
        """Check the critical density at every (n, sigma2)."""
        grid = QUICK_GRID if budget.quick else GRID
        points = {}
        for n, sigma2 in grid.points:  # with one problem, the lines need no label
            points["", n, sigma2] = self.point(outcomes, budget, n, sigma2)
        return grid.judge(self.subject, points, parameter="Density", unit="1 / density")

    def point(self, outcomes: Outcomes, budget: ClaimBudget, n: int, sigma2: float) -> GridPoint:
        """Return the measured and predicted errors at one (n, sigma2)."""
        key = "critical_density", n, sigma2
        errors = [
            [mean_error(outcomes[*key, ratio, seed], BURN_IN, ROUNDS) for ratio in RATIOS]
            for seed in budget.all_seeds[:MAX_SEEDS]
        ]
        assumed = [max(1.0, self.scale * ratio) for ratio in RATIOS]
        predictions = [predicted(n, sigma2, density=1 / ratio) for ratio in assumed]
        bounds, exact = zip(*predictions, strict=True)
        return GridPoint(n, RATIOS, errors, bounds, exact)


def predicted(n: int, sigma2: float, density: float) -> tuple[float, float]:
    """Return the bound (inf where it does not apply) and the exact error."""
    theorem = find_theorem("ef-sgd-nonconvex")
    step_size = tuned_step_size(n, sigma2)
    symbols = {"n": n, "T": ROUNDS, "gam": step_size, "L": 1.0, "sigma2": sigma2, "zeta2": 0.0}
    symbols |= {"Delta": 0.0, "delta": density}
    bound = inf if theorem.violated_conditions(**symbols) else theorem.at(**symbols)
    errors = random_mask_distances(n, density, step_size, sigma2, ROUNDS)
    return bound, float(errors[BURN_IN:ROUNDS].mean())
