"""With an n-fold batch and step size, n workers are as sample-efficient as one.

Rule        linear scaling with warm-up: Goyal et al. 2017, arXiv:1706.02677. One step of size n gam
            along the mean of n gradients equals n steps of size gam as long as the gradient changes
            little, and has the same stationary variance (bsp-sc-const: gam sigma2)
Problem     digits_mlp, a small image classifier, with 32 samples per gradient
Measured    training loss of n workers relative to one worker after equally many samples, with 15%
            tolerance for the changing gradient; also the loss with an unscaled step size
Broken if   the step size is not scaled: n workers then make 1/n of the progress
"""

from dataclasses import dataclass
from functools import partial

import numpy as np

from bench.harness.jobs import Job, Outcomes
from bench.harness.judge import Verdict
from bench.output.series import Plot, mean_line
from mpiddl.problems import problem
from mpiddl_extras.experiments import Claim, ClaimBudget, register
from mpiddl_extras.experiments.judge import Subject, check_close

WORKERS = 8
STEPS = 256
SNAPSHOTS = 8
STEP_SIZE = 0.1
WARM_UP = 2
TOLERANCE = 0.15
VARIANT = "bsp / allreduce / identity / whole / sgd:{}"
BATCH = 32


@register("large_batch")
@dataclass(frozen=True)
class LargeBatch(Claim):
    """The claim; n workers use `scale` times the step size of one worker."""

    scale: float = float(WORKERS)

    subject = Subject("n-fold batch and step size give the same loss", "linear scaling")

    @property
    def configurations(self) -> dict[str, tuple[int, str]]:
        """The number of workers and the step size of each configuration, by label."""
        scaled = f"{STEP_SIZE * self.scale!r}@warmup:{WARM_UP}"
        return {
            "1 worker": (1, f"{STEP_SIZE}"),
            f"{WORKERS} workers, step times {self.scale:g}": (WORKERS, scaled),
            f"{WORKERS} workers, the same step": (WORKERS, f"{STEP_SIZE}"),
        }

    def jobs(self, budget: ClaimBudget) -> list[Job]:
        """Return one run per configuration and seed."""
        jobs = []
        for n, lr in self.configurations.values():
            key = ("large_batch", n, lr)
            rounds = STEPS // n
            digits = partial(problem, "digits_mlp", n, batch=BATCH)
            jobs += budget.seed_jobs(key, VARIANT.format(lr), digits, rounds, rounds // SNAPSHOTS)
        return jobs

    def judge(self, outcomes: Outcomes, budget: ClaimBudget) -> Verdict:
        """Compare the final loss under the scaled step size with that of one worker."""
        losses = {
            label: [r.curve["loss"] for r in budget.seed_outcomes(outcomes, "large_batch", n, lr)]
            for label, (n, lr) in self.configurations.items()
        }
        single, scaled, unscaled = ([curve[-1] for curve in curves] for curves in losses.values())
        reason = (
            f"loss after {STEPS * BATCH} samples / loss of one worker, {100 * TOLERANCE:.0f} % "
            f"tolerance; unscaled step {np.mean(unscaled) / np.mean(single):.2g}; n = {WORKERS}, "
            f"{budget.describe(WORKERS)}"
        )

        samples = np.arange(SNAPSHOTS + 1) * (STEPS // SNAPSHOTS) * BATCH
        lines = tuple(mean_line(label, samples, curves) for label, curves in losses.items())
        plot = Plot("Batches of n times 32 images", "samples", "loss", lines, log_y=True)
        return check_close(self.subject, scaled, single, reason, TOLERANCE).with_plots(plot)
