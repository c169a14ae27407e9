"""The consensus distance of local SGD stays within its bound.

Theorem     the consensus lemma of local-sgd-nonconvex: the mean over steps of (1/n) sum
            |x_i - xbar|^2 is at most the mean over k < H of (drift_k + noise_k)^2. After k local
            steps, drift_k bounds the distance due to heterogeneity, which accumulates linearly, and
            noise_k that due to noise, which accumulates in quadrature
Problem     `NonConvex`, a synthetic function, with zeta2 = 1
Measured    that mean at the points where gradients are evaluated, relative to the bound
Broken if   workers average less often than claimed
"""

from dataclasses import dataclass
from functools import partial

import numpy as np

from bench.harness.jobs import Job, Outcome, Outcomes
from bench.harness.judge import Verdict
from bench.output.series import Plot, line, mean_line
from mpiddl.arrays import Array
from mpiddl.problems.nonconvex import NonConvex
from mpiddl_extras.experiments import Claim, ClaimBudget, find_theorem, register
from mpiddl_extras.experiments.judge import Subject, check_bound

WORKERS = 4
STEPS = 160
STEP_SIZE = 0.05
ZETA2 = 1.0
PROBLEM = partial(NonConvex, WORKERS, zeta2=ZETA2)  # of a seed


@register("local_consensus")
@dataclass(frozen=True)
class LocalConsensus(Claim):
    """Workers that average every `period` steps meet the bound for the period `claimed`."""

    period: int = 8
    claimed: int = 8

    subject = Subject("local SGD meets its consensus bound", "local-sgd-nonconvex")

    def jobs(self, budget: ClaimBudget) -> list[Job]:
        """Return one run per seed."""
        text = f"local:{self.period} / allreduce / identity / whole / sgd:{STEP_SIZE}"
        key = ("local_consensus", self.period)
        rounds = STEPS // self.period
        return budget.seed_jobs(key, text, PROBLEM, rounds, eval_every=None, traced=True)

    def judge(self, outcomes: Outcomes, budget: ClaimBudget) -> Verdict:
        """Compare the mean squared distance from the average model with its bound."""
        runs = budget.seed_outcomes(outcomes, "local_consensus", self.period)
        distances = [_consensus_distances(run) for run in runs]
        reason = (
            f"|x_i - xbar|^2 / bound, H = {self.claimed}, n = {WORKERS}, {budget.describe(WORKERS)}"
        )
        bounds = [_consensus_bound(self.claimed)] * len(runs)
        verdict = check_bound(self.subject, [series.mean() for series in distances], bounds, reason)

        # The plot shows each local step. The lemma's bound B(k) is a mean over k steps, so its term
        # for the last of them is k B(k) - (k - 1) B(k - 1).
        by_local_step = [by_step.reshape(-1, self.period).mean(axis=0) for by_step in distances]
        steps = range(1, self.claimed)
        per_step = [
            k * _consensus_bound(k) - (k - 1) * _consensus_bound(k - 1)
            for k in range(2, self.claimed + 1)
        ]
        lines = (
            mean_line("measured", range(1, self.period), [series[1:] for series in by_local_step]),
            line("lemma", steps, per_step, "bound"),
        )
        plot = Plot("Worker drift", "steps since the last average", "|x_i - xbar|^2", lines)
        return verdict.with_plots(plot)


def _consensus_bound(period: int) -> float:
    problem = PROBLEM(0)
    return find_theorem(LocalConsensus.subject.theorem).perturbation_at(
        n=WORKERS,
        T=STEPS * period,  # any whole number of rounds
        H=period,
        gam=STEP_SIZE,
        L=problem.constants.L or 0.0,
        sigma2=problem.constants.sigma2 or 0.0,
        zeta2=ZETA2,
        Delta=problem.loss(problem.start()),
    )


def _consensus_distances(run: Outcome) -> Array:
    """Return (1/n) sum |x_i - xbar|^2 at the points where gradients are evaluated, (T,)."""
    models = np.stack([trace.query_points for trace in run.traces])
    return ((models - models.mean(axis=0)) ** 2).sum(axis=2).mean(axis=0)
