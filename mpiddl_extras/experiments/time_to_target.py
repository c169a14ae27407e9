"""With stragglers, ASP reaches the target first, then SSP, then BSP.

Formula     a BSP round takes as long as the slowest of n gradients. ASP computes n gradients in
            time n / sum_i (1 / t_i), where t_i is the mean gradient time of worker i
Problem     logistic regression on breast_cancer with a common step size, and one persistently slow
            worker, log-normal compute times or intermittent slowdowns
Measured    simulated time until f - f* falls to `TARGET` times its initial value, with the same
            samples and compute times. ASP / BSP is at most 1, and no adjacent pair may be in the
            wrong order. The formula ignores the error due to staleness. The average model of gossip
            would reach the target even without mixing, so the final squared consensus distance must
            be at most `MAX_CONSENSUS_RATIO` times that of isolated workers
Regime      early training. With a persistent straggler SSP leads BSP by at most s rounds, and
            staleness eventually lets BSP overtake it
Broken if   the asynchronous variants wait for stragglers, or gossip does not mix
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import pairwise, product
from math import inf, nan

import numpy as np

from bench.harness.jobs import Job, Outcome, Outcomes
from bench.harness.judge import Decision, Verdict
from bench.harness.sweep import cached_problem
from bench.output.series import Plot, line, mean_line
from mpiddl.architecture import architectures
from mpiddl.arrays import Array
from mpiddl.stragglers import ComputeTimes, completed_rounds, parse
from mpiddl.train import Run
from mpiddl.variant import Variant
from mpiddl_extras.experiments import Claim, ClaimBudget, check_ratio, claims, loss_gaps, register
from mpiddl_extras.experiments.judge import Subject, check_bound, worst

WORKERS = 8
STEP_SIZE = 0.2
TARGET = 0.15
ROUNDS = 16  # per worker
ASP_ROUNDS = 28  # of the fastest worker
MAX_CONSENSUS_RATIO = 0.5
ISOLATED = "{} / gossip:ring,gamma=1e-12"  # the same steps, with negligible mixing
SLOW_WORKER = "slow:1e-3,factor=4"
STRAGGLER_MODELS = (SLOW_WORKER, "lognormal:1e-3,sigma=1", "intermittent:1e-3,chance=0.1,factor=10")


@register("time_to_target")
@dataclass(frozen=True)
class TimeToTarget(Claim):
    """Under each straggler model, each variant (most asynchronous first) beats or ties the next."""

    variants: tuple[str, str, str] = (
        "asp / ps:servers=1",
        "ssp:3 / ps:servers=1",
        "bsp / ps:servers=1",
    )
    straggler_models: tuple[str, ...] = STRAGGLER_MODELS
    subject: Subject = Subject(
        "with stragglers, ASP is faster than SSP, and SSP than BSP", "1 / (t_max mean_i 1/t_i)"
    )

    @property
    def _baselines(self) -> dict[str, str]:
        """The run of isolated workers for each variant without a global model."""
        return {
            text: ISOLATED.format(text.partition(" / ")[0])
            for text in self.variants
            if hasattr(architectures.parse(text.partition(" / ")[2]), "graph")
        }

    def _mixing(
        self, outcomes: Outcomes, budget: ClaimBudget, stragglers: str, text: str
    ) -> Verdict:
        key = "time_to_target", stragglers
        mixing, isolated = (
            [run.curve["consensus2"][-1] for run in budget.seed_outcomes(outcomes, *key, variant)]
            for variant in (text, self._baselines[text])
        )
        return check_ratio(self.subject, mixing, isolated, MAX_CONSENSUS_RATIO)

    def jobs(self, budget: ClaimBudget) -> list[Job]:
        """Return one simulated run per straggler model, variant and seed."""
        texts = (*self.variants, *self._baselines.values())
        jobs = []
        for stragglers, text, seed in product(self.straggler_models, texts, budget.all_seeds):
            key = "time_to_target", stragglers, text, seed
            jobs.append(Job(key, run(text, parse(stragglers, seed)), network=budget.network))
        return jobs

    def judge(self, outcomes: Outcomes, budget: ClaimBudget) -> Verdict:
        """Compare the first variant with the last, and check the order of adjacent ones."""
        verdicts = []
        summaries = []
        plots = []
        for stragglers in self.straggler_models:
            key = "time_to_target", stragglers
            runs = [budget.seed_outcomes(outcomes, *key, text) for text in self.variants]
            times = [[_seconds_to_target(outcome) for outcome in group] for group in runs]

            # The first variant must beat the last. Neighbours may tie, so only failures count.
            first = check_bound(self.subject, times[0], times[-1])
            verdicts.append(first)
            for faster, slower in pairwise(times):
                adjacent = check_bound(self.subject, faster, slower)
                if adjacent.decision is Decision.FAILS:
                    verdicts.append(adjacent)

            middle = check_bound(self.subject, times[1], times[-1])
            ratio = np.mean([time_ratio(parse(stragglers, seed)) for seed in budget.all_seeds])
            name = stragglers.partition(":")[0]
            summaries.append(f"{name} {first.measured:.2f} ({ratio:.2f}; {middle.measured:.2f})")
            plots.append(self.plot(name, runs))

        one, other, last = (text.partition(" / ")[0] for text in self.variants)
        reason = (
            f"time to {TARGET:g} of the initial f - f*, {one} / {last} (formula; {other} "
            f"/ {last}): {', '.join(summaries)}; n = {WORKERS}, {budget.seeds} seeds, simulated"
        )

        # Gossip must also keep the workers closer together than no communication does.
        if pairs := [*product(self.straggler_models, self._baselines)]:
            widest = worst([self._mixing(outcomes, budget, *pair) for pair in pairs])
            verdicts += [] if widest.decision is Decision.HOLDS else [widest]
            reason += (
                f"; squared consensus distance / that of isolated workers {widest.measured:.2f}, "
                f"limit {MAX_CONSENSUS_RATIO:g}"
            )
        return replace(worst(verdicts), reason=reason).with_plots(*plots)

    def plot(self, name: str, runs: Sequence[Sequence[Outcome]]) -> Plot:
        """Return a plot of f - f* against time, up to the end of the second variant's runs."""
        grid = np.linspace(0, max(outcome.curve["seconds"][-1] for outcome in runs[1]), 40)
        lines = []
        for text, group in zip(self.variants, runs, strict=True):
            gaps_by_seed = [_gaps_at(outcome, grid) for outcome in group]
            lines.append(mean_line(text, grid, gaps_by_seed))
        lines.append(line("target", grid, TARGET * loss_gaps(runs[-1][0])[0], "theory"))
        return Plot(f"Stragglers: {name}", "simulated seconds", "f - f*", tuple(lines), log_y=True)


def run(text: str, stragglers: ComputeTimes) -> Run:
    """Return a run; under ASP it ends when the fastest worker completes `ASP_ROUNDS` rounds."""
    variant = Variant.parse(f"{text} / identity / whole / sgd:{STEP_SIZE}")
    instance = cached_problem("breast_cancer", WORKERS, stragglers.seed)
    base = Run(variant, instance, ROUNDS, eval_every=1, compute_seconds=stragglers)
    if variant.sync.staleness < inf:
        return base
    last_rounds = completed_rounds(stragglers, WORKERS, [1] * ASP_ROUNDS)
    return replace(base, rounds=ASP_ROUNDS, rounds_per_worker=last_rounds)


def time_ratio(stragglers: ComputeTimes) -> float:
    """Return the ratio of ASP time to BSP time for n gradients."""
    times = np.array([[stragglers(i, step) for step in range(ROUNDS)] for i in range(WORKERS)])
    return float(1 / (times.max(axis=0).mean() * np.mean(1 / times.mean(axis=1))))


def _seconds_to_target(run: Outcome) -> float:
    """Return the simulated seconds to the target, or NaN if it is not reached."""
    gap = loss_gaps(run)
    hits = np.flatnonzero(gap <= TARGET * gap[0])
    return float(run.curve["seconds"][hits[0]]) if len(hits) else nan


def _gaps_at(run: Outcome, seconds: Array) -> Array:
    """Return the most recent f - f* at each time in `seconds` (m,)."""
    known = np.searchsorted(run.curve["seconds"], seconds, side="right") - 1
    return loss_gaps(run)[known]


claims.register("time_to_target_gossip")(
    TimeToTarget(
        ("asp / pairwise:ring", "ssp:3 / gossip:ring", "bsp / gossip:ring"),
        (SLOW_WORKER,),
        Subject(
            "with a straggler, AD-PSGD is faster than stale gossip, which beats D-PSGD",
            "1 / (t_max mean_i 1/t_i)",
        ),
    )
)
