"""Every synchronization scheme on every architecture has linear speedup, up to 256 workers.

Theorem     bsp-sc-const, attained on f = |x|^2 / 2: E|x - x*|^2 tends to
            gam sigma2 / (n (2 - gam)). Local steps and gossip do not change the average model, and
            theory.testbed.exact.delays covers constant delays. Other delays change the
            constant but not the 1/n rate: each push has weight 1/n, so a delay of n pushes is one
            round
Measured    in each of the twelve cells, the log-log slope against n of the mean of |x - x*|^2 after
            a burn-in, where x is the server's model or the average model. Delays arise from
            log-normal compute times on 10 Gb Ethernet. The average model would have this slope even
            without communication, so the workers' squared distance from it must also be at most
            `MAX_CONSENSUS_RATIO` times that of isolated workers
Regime      gam = 0.3 and delays of at most a few rounds; the asynchronous server's logged delays
            satisfy the condition of asgd-nonconvex. Workers start at x*, so all error is due to
            noise. Delays, and hence the constant, depend slightly on n, so the slope's whole
            confidence interval must be within `TOLERANCE` of -1
Broken if   the workers share their noise (the slope is then 0), or do not mix their models
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import numpy as np

from bench.harness.jobs import Job, Outcome, Outcomes, event_column
from bench.harness.judge import Decision, Verdict
from bench.output.series import Plot, line, mean_line
from bench.perfmodel.cluster import NETWORKS
from mpiddl.problems import Problem
from mpiddl.problems.quadratic import isotropic_quadratic
from mpiddl.stragglers import parse
from mpiddl.train import Run
from mpiddl.variant import Variant
from mpiddl_extras.experiments import (
    Claim,
    ClaimBudget,
    check_ratio,
    delayed_errors,
    find_theorem,
    rate_exponent,
    register,
)
from mpiddl_extras.experiments.judge import Subject, check_exponent, decide, undecided, worst
from theory.testbed.recursions.events import Delays

# A cell is one synchronization mode on one architecture.
CELLS = (
    "bsp / allreduce",
    "bsp / ps:servers=1",
    "bsp / gossip:random_regular:4",
    "local:2 / allreduce",
    "local:2 / ps:servers=1",
    "local:2 / gossip:random_regular:4",
    "ssp:1 / allreduce",
    "ssp:1 / ps:servers=1",
    "ssp:1 / gossip:random_regular:4",
    "asp / allreduce:quorum=majority",
    "asp / ps:servers=1",
    "asp / pairwise:complete",
)
STEP_SIZE = 0.3
STEPS = 8
SNAPSHOT_STEPS = 2
DIM = 1000
# numbers of workers
SIZES = (8, 32, 256)
QUICK_SIZES = (8, 32)
SEEDS = 3  # maximum with 256 workers: d is large, so each run has low variance
TOLERANCE = 0.25
MAX_CONSENSUS_RATIO = 0.5
COMPUTE_TIMES = "lognormal:1e-3,sigma=0.2"
NETWORK = NETWORKS["10gbe"].network
STATIONARY_ROUNDS = 100  # rounds needed to reach the stationary state


@register("speedup_all_architectures")
@dataclass(frozen=True)
class SpeedupOfCells(Claim):
    """The claim on `problem(workers, seed)`."""

    problem: Callable[[int, int], Problem] = partial(isotropic_quadratic, d=DIM, radius=0.0)

    subject = Subject("all twelve cells have linear speedup", "bsp-sc-const")

    def jobs(self, budget: ClaimBudget) -> list[Job]:
        """Return one run per cell, size and seed; simulated."""
        seeds, sizes = _seeds_and_sizes(budget)
        return [
            Job(("speedup_of_cells", cell, n, seed), self.run(cell, n, seed), network=NETWORK)
            for cell in CELLS
            for n in sizes
            for seed in seeds
        ]

    def run(self, cell: str, n: int, seed: int) -> Run:
        """Return one run of `STEPS` gradients per worker."""
        variant = Variant.parse(f"{cell} / identity / whole / sgd:{STEP_SIZE}")
        rounds = STEPS // variant.sync.period
        eval_every = max(1, SNAPSHOT_STEPS // variant.sync.period)
        return Run(variant, self.problem(n, seed), rounds, eval_every, parse(COMPUTE_TIMES, seed))

    def judge(self, outcomes: Outcomes, budget: ClaimBudget) -> Verdict:
        """Check the slope of every cell, and return the worst verdict."""
        seeds, sizes = _seeds_and_sizes(budget)
        rate = rate_exponent(find_theorem(self.subject.theorem), "n")

        errors = {}
        slopes = {}
        mixing = {}
        runs = {}  # of each cell, by seed and then by size
        for cell in CELLS:
            runs[cell] = [
                [outcomes["speedup_of_cells", cell, n, seed] for n in sizes] for seed in seeds
            ]
            errors[cell] = [[error(outcome) for outcome in row] for row in runs[cell]]
            slope = check_exponent(self.subject, sizes, errors[cell], rate, reason="")
            slopes[cell] = _within_tolerance(slope)
            by_size = zip(*runs[cell], strict=True)
            mixing[cell] = worst([self._check_mixing(same_size) for same_size in by_size])

        # The worst slope decides, unless the workers of some cell stay too far apart.
        verdict = worst([*slopes.values()])
        cell = next(cell for cell in CELLS if slopes[cell] is verdict)
        held = sum(slope.decision is Decision.HOLDS for slope in slopes.values())
        widest = worst([*mixing.values()])
        if widest.decision is not Decision.HOLDS:
            verdict = worst([verdict, widest])

        reason = (
            f"slope over n = {sizes[0]} .. {sizes[-1]} in the worst cell, {cell}; "
            f"{held} of {len(CELLS)} cells are within {TOLERANCE:g}; squared consensus distance "
            f"/ that of isolated workers {widest.measured:.2f}, limit {MAX_CONSENSUS_RATIO:g}, in "
            f"{next(cell for cell in CELLS if mixing[cell] is widest)}; "
            f"{len(seeds)} seeds, simulated"
        )
        verdict = replace(verdict, reason=reason)

        if not all(
            _step_size_admissible(outcome) for row in runs["asp / ps:servers=1"] for outcome in row
        ):
            verdict = undecided(self.subject, "delays are too long for this step size", -1.0)
        return verdict.with_plots(*_plots(sizes, errors))

    def _check_mixing(self, runs: Sequence[Outcome]) -> Verdict:
        """Compare the final consensus distance of one cell and size with no communication."""
        n = runs[0].job.run.problem.workers
        # After T steps alone, a worker has the variance gam (1 - (1 - gam)^(2 T)) / (2 - gam).
        # The share 1 - 1/n of that is distance from the workers' mean.
        isolated = (1 - 1 / n) * STEP_SIZE / (2 - STEP_SIZE) * (1 - (1 - STEP_SIZE) ** (2 * STEPS))
        final = [run.curve["consensus2"][-1] for run in runs]
        return check_ratio(self.subject, final, [isolated] * len(runs), MAX_CONSENSUS_RATIO)


def _seeds_and_sizes(budget: ClaimBudget) -> tuple[Sequence[int], Sequence[int]]:
    return (budget.all_seeds, QUICK_SIZES) if budget.quick else (budget.all_seeds[:SEEDS], SIZES)


def _within_tolerance(slope: Verdict) -> Verdict:
    low = slope.predicted - TOLERANCE
    high = slope.predicted + TOLERANCE
    return replace(slope, decision=decide(slope.low, slope.high, low, high))


def error(run: Outcome) -> float:
    """Return the mean of |x - x*|^2 over the second half of the steps."""
    late = run.curve["step"] >= STEPS / 2
    return float(run.curve["distance2"][late].mean())


def _step_size_admissible(run: Outcome) -> bool:
    """Return whether the step size satisfies asgd-nonconvex for the logged delays."""
    n = run.job.run.problem.workers
    delays = Delays.of(event_column(run, "delay"))
    delay_terms = {"taumax": delays.max_delay, "tauC": delays.concurrency, "tauavg": delays.mean}
    symbols = {"T": STEPS * n, "gam": STEP_SIZE / n, "L": 1.0, "sigma2": 1.0, "Delta": 0.0}
    return not find_theorem("asgd-nonconvex").violated_conditions(**symbols, **delay_terms)


def stationary_error(n: int, delay: int = 0) -> float:
    """Return the stationary E|x - x*|^2 when every update is delayed by `delay` rounds."""
    read_at = np.maximum(np.arange(STATIONARY_ROUNDS) - delay, 0)
    return float(delayed_errors(read_at, STEP_SIZE, 1, 1.0 / n)[-1])


def _plots(sizes: Sequence[int], errors: Mapping[str, Any]) -> tuple[Plot, Plot]:
    unit = stationary_error(1)
    scaled = {cell: np.array(errors[cell]) * np.array(sizes) / unit for cell in CELLS}
    ratios = {
        "no delay": stationary_error(1) / unit,
        "delay of 1 round": stationary_error(1, 1) / unit,
    }

    lines = [mean_line(cell, sizes, errors[cell]) for cell in CELLS]
    lines.append(line("1/n, exact for bsp", sizes, [stationary_error(n) for n in sizes], "theory"))
    scaled_lines = [mean_line(cell, sizes, scaled[cell]) for cell in CELLS]
    scaled_lines += [line(label, sizes, value, "theory") for label, value in ratios.items()]

    relative = "n |x - x*|^2, relative to bsp"
    return (
        Plot("Twelve cells", "workers n", "|x - x*|^2", tuple(lines), log_x=True, log_y=True),
        Plot("Twelve cells, times n", "workers n", relative, tuple(scaled_lines), log_x=True),
    )
