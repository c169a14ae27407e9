"""Under SSP no worker runs more than s rounds ahead of the slowest.

Theorem     Ho et al. 2013: under ssp:s a pull misses at most s rounds of any worker. A push is thus
            delayed by at most (2 s + 1)(n - 1) pushes (ssp-nonconvex), and ssp:0 is bsp
Measured    the staleness of every pull and the delay of every push, with random compute times; the
            staleness must reach s. Also the curve of ssp:0 on a parameter server against that of
            bsp on an all-reduce with the same summation order
Broken if   a pull is answered before the updates that it must include
"""

from dataclasses import dataclass, replace
from functools import partial

import numpy as np

from bench.harness.jobs import Job, Outcomes, event_column
from bench.harness.judge import Decision, Verdict
from bench.output.series import LineData, Plot, line
from mpiddl.problems.quadratic import isotropic_quadratic
from mpiddl.runtime.record import COLUMNS
from mpiddl_extras.experiments import Claim, ClaimBudget, make_run, register
from mpiddl_extras.experiments.judge import Subject, check_equal
from theory.testbed.recursions.events import SPEED_MODELS, Durations, Ints

WORKERS = 3
ROUNDS = 60
TIME_UNIT = 5e-4  # seconds per unit of compute time
BSP_WORKERS = 4  # a power of two, so that averaging identical models for a snapshot is exact
IGNORED_COLUMNS = ("seconds", "bytes", "messages")  # columns in which server and all-reduce differ


def gradient_seconds(durations: Durations, worker: int, step: int) -> float:
    """Return the seconds of one gradient."""
    return TIME_UNIT * durations(worker, step)


@register("staleness")
@dataclass(frozen=True)
class Staleness(Claim):
    """The maximum staleness in runs of `variant` equals `claimed`."""

    variant: str = "ssp:3"
    claimed: int = 3

    subject = Subject("under ssp:3 the maximum staleness is 3", "definition of SSP")

    def jobs(self, budget: ClaimBudget) -> list[Job]:
        """Return one run per seed."""
        text = f"{self.variant} / ps:servers=1 / identity / whole / sgd:0.1"
        jobs = []
        for seed in budget.all_seeds:
            compute = partial(gradient_seconds, SPEED_MODELS["random"](WORKERS, seed))
            problem = isotropic_quadratic(WORKERS, seed)
            run = make_run(text, problem, ROUNDS, eval_every=None, compute_seconds=compute)
            jobs.append(budget.job(("staleness", self.variant, seed), run))
        return jobs

    def judge(self, outcomes: Outcomes, budget: ClaimBudget) -> Verdict:
        """Check the maximum staleness and the maximum delay."""
        runs = budget.seed_outcomes(outcomes, "staleness", self.variant)
        staleness = np.concatenate([event_column(run, "staleness") for run in runs])
        delay = np.concatenate([event_column(run, "delay") for run in runs])
        max_delay = (2 * self.claimed + 1) * (WORKERS - 1)
        reason = (
            f"maximum staleness in {staleness.size} pulls; maximum delay {delay.max()}, bound "
            f"{max_delay}; n = {WORKERS}, {budget.describe(WORKERS + 1)}"
        )
        verdict = check_equal(self.subject, self.claimed, [int(staleness.max())], reason)
        if delay.max() > max_delay:
            verdict = replace(verdict, decision=Decision.FAILS)

        lines = frequencies("staleness", staleness), frequencies("delay in pushes", delay)
        x_label = "staleness in rounds, or delay in pushes"
        y_label = "relative frequency"
        return verdict.with_plots(Plot("Staleness and delay", x_label, y_label, lines))


def frequencies(label: str, numbers: Ints) -> LineData:
    """Return the relative frequency of each value as a plot line."""
    counts = np.bincount(numbers)
    return line(label, range(len(counts)), counts / numbers.size)


@register("staleness_zero")
@dataclass(frozen=True)
class ZeroStaleness(Claim):
    """The variants `one` and `other` give bitwise identical curves."""

    one: str = "ssp:0 / ps"
    other: str = "bsp / allreduce:naive"

    subject = Subject("ssp:0 is bitwise identical to bsp", "Ho et al. 2013")

    def jobs(self, budget: ClaimBudget) -> list[Job]:
        """Return two runs per seed."""
        problem = partial(isotropic_quadratic, BSP_WORKERS)
        jobs = []
        for text in (self.one, self.other):
            key = ("zero_staleness", text)
            variant = f"{text} / identity / whole / sgd:0.1"
            jobs += budget.seed_jobs(key, variant, problem, ROUNDS, eval_every=4)
        return jobs

    def judge(self, outcomes: Outcomes, budget: ClaimBudget) -> Verdict:
        """Count the seeds whose curves are equal in all columns but time and traffic."""
        matches = 0
        for seed in budget.all_seeds:
            one, other = (outcomes["zero_staleness", x, seed].curve for x in (self.one, self.other))
            matches += all(
                np.array_equal(one[name], other[name], equal_nan=True)
                for name in COLUMNS
                if name not in IGNORED_COLUMNS
            )
        reason = (
            f"curves (of {budget.seeds}) identical to those of {self.other}; n = {BSP_WORKERS}, "
            f"{budget.describe(BSP_WORKERS)}"
        )
        return check_equal(self.subject, budget.seeds, [matches], reason)
