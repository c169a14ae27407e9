"""At equal bytes, compression with error feedback reaches a lower loss than no compression.

Theorem     none is evaluated: an upper bound cannot rank two methods. With error feedback a round
            makes about the same progress, and the same bytes allow more rounds
Problem     logistic regression on breast_cancer. All runs use the step size of the benchmark's grid
            that is best without compression
Measured    f - f* of each compressor relative to uncompressed SGD, after the bytes of `BUDGET`
            uncompressed rounds: at most 1
Regime      each entry is sent many times. With one entry of 31 per message, 32 rounds are too few
            for this step size; random-k with a small k needs a smaller step size
Broken if   the residual is lost: top-k is then worse than no compression
"""

from dataclasses import dataclass, replace
from functools import cache

import numpy as np

from bench.harness.jobs import Job, Outcome, Outcomes
from bench.harness.judge import Verdict
from bench.output.series import Plot, mean_line
from mpiddl.problems import Problem, problem
from mpiddl_extras.experiments import Claim, ClaimBudget, loss_gaps, register
from mpiddl_extras.experiments.judge import Subject, check_bound, worst

WORKERS = 4
BATCH = 128
STEP_SIZE = 1.0
BUDGET = 8  # bytes, in uncompressed rounds
ROUNDS = 32  # at most
UNCOMPRESSED = "identity"
PLOTTED = ("ef+sign", "ef+qsgd:4", "ef+topk:0.1")  # used in quick mode and in the plot
OTHERS = (
    *("ef+fp16", "ef+bf16", "ef+int8", "ef+natural", "ef+dithering", "ef+elias", "ef+terngrad"),
    *("ef+threelc", "ef+onebit", "ef+binary:0.1", "ef+gtopk:0.3", "ef+scalecom:0.1"),
)


@cache
def _problem(seed: int) -> Problem:
    return problem("breast_cancer", WORKERS, seed, batch=BATCH)


@register("loss_at_equal_bytes")
@dataclass(frozen=True)
class LossByBytes(Claim):
    """The claim for the `plotted` compressors, and outside quick mode also for the `others`."""

    plotted: tuple[str, ...] = PLOTTED
    others: tuple[str, ...] = OTHERS

    subject = Subject(
        "at equal bytes, EF compression reaches a lower loss", "empirical, no theorem"
    )

    def channels(self, budget: ClaimBudget) -> tuple[str, ...]:
        """Return the compressor strings, starting with the uncompressed baseline."""
        return UNCOMPRESSED, *self.plotted, *(() if budget.quick else self.others)

    def jobs(self, budget: ClaimBudget) -> list[Job]:
        """Return one run per compressor and seed."""
        jobs = []
        for channel in self.channels(budget):
            text = f"bsp / allreduce / {channel} / whole / sgd:{STEP_SIZE:g}"
            jobs += budget.seed_jobs(("loss_by_bytes", channel), text, _problem, ROUNDS)
        return jobs

    def judge(self, outcomes: Outcomes, budget: ClaimBudget) -> Verdict:
        """Check that no compressor has a higher loss than the baseline."""
        uncompressed, *compressed = (
            budget.seed_outcomes(outcomes, "loss_by_bytes", channel)
            for channel in self.channels(budget)
        )

        max_bytes = uncompressed[0].curve["bytes"][BUDGET]
        baseline = [gap_at(outcome, max_bytes) for outcome in uncompressed]
        verdicts = [
            check_bound(self.subject, [gap_at(outcome, max_bytes) for outcome in runs], baseline)
            for runs in compressed
        ]
        reason = (
            f"f - f* relative to uncompressed SGD, worst of {len(compressed)} compressors; "
            f"best {min(verdict.measured for verdict in verdicts):.2g}; n = {WORKERS}, "
            f"{budget.describe(WORKERS)}"
        )

        names = "uncompressed", *self.plotted
        lines = []
        for name, runs in zip(names, (uncompressed, *compressed), strict=False):
            gaps = [loss_gaps(outcome)[1:] for outcome in runs]  # a log axis has no 0 bytes
            lines.append(mean_line(name, runs[0].curve["bytes"][1:], gaps))
        plot = Plot("Loss by bytes", "bytes", "f - f*", tuple(lines), log_x=True, log_y=True)
        return replace(worst(verdicts), reason=reason).with_plots(plot)


def gap_at(run: Outcome, max_bytes: float) -> float:
    """Return f - f* at the last round within a budget of `max_bytes` bytes."""
    return float(loss_gaps(run)[np.searchsorted(run.curve["bytes"], max_bytes, side="right") - 1])
