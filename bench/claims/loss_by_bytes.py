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

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import cache
from typing import ClassVar

import numpy as np

from bench.claims import Budget, claims
from bench.harness.jobs import Found, Job, Outcome
from bench.harness.judge import Subject, Verdict, bound, worst
from bench.output.series import Series, measured
from mpiddl.arrays import Array
from mpiddl.problems import Problem, problem
from mpiddl.train import Run
from mpiddl.variant import Variant

WORKERS, BATCH, STEP_SIZE = 4, 128, 1.0
BUDGET, ROUNDS = 8, 32  # byte budget in uncompressed rounds; maximum number of rounds
UNCOMPRESSED = "identity"
FEW = ("ef+sign", "ef+qsgd:4", "ef+topk:0.1")  # used in quick mode and in the plot
MORE = (
    *("ef+fp16", "ef+bf16", "ef+int8", "ef+natural", "ef+dithering", "ef+elias", "ef+terngrad"),
    *("ef+threelc", "ef+onebit", "ef+binary:0.1", "ef+gtopk:0.3", "ef+scalecom:0.1"),
)


@cache
def _problem(seed: int) -> Problem:
    """Return the problem, cached so that all runs share it."""
    return problem("breast_cancer", WORKERS, seed, batch=BATCH)


@dataclass(frozen=True)
class LossByBytes:
    """The claim for the compressors `few`, and outside quick mode also for `more`."""

    few: tuple[str, ...] = FEW
    more: tuple[str, ...] = MORE

    subject: ClassVar[Subject] = Subject(
        "at equal bytes, EF compression reaches a lower loss", "empirical, no theorem"
    )

    def channels(self, budget: Budget) -> tuple[str, ...]:
        """Return the compressor strings, starting with the uncompressed baseline."""
        return UNCOMPRESSED, *self.few, *(() if budget.quick else self.more)

    def jobs(self, budget: Budget) -> Sequence[Job]:
        """Return one run per compressor and seed."""
        return [
            budget.job(
                ("loss_by_bytes", channel, seed),
                Run(
                    Variant.parse(f"bsp / allreduce / {channel} / whole / sgd:{STEP_SIZE:g}"),
                    _problem(seed),
                    ROUNDS,
                    every=1,
                ),
            )
            for channel in self.channels(budget)
            for seed in budget.all_seeds
        ]

    def judge(self, found: Found, budget: Budget) -> Verdict:
        """Check that no compressor has a higher loss than the baseline."""
        # found: the outcomes of all jobs, by key
        uncompressed, *compressed = (
            [found["loss_by_bytes", channel, seed] for seed in budget.all_seeds]
            for channel in self.channels(budget)
        )
        max_bytes = uncompressed[0].curve["bytes"][BUDGET]
        baseline = [gap_at(one, max_bytes) for one in uncompressed]
        verdicts = [
            bound(self.subject, [gap_at(one, max_bytes) for one in runs], baseline, "")
            for runs in compressed
        ]
        # told: the number of seeds and where they ran, as text
        reason = (
            f"f - f* relative to uncompressed SGD, worst of {len(compressed)} compressors; "
            f"best {min(one.measured for one in verdicts):.2g}; n = {WORKERS}, "
            f"{budget.told(WORKERS)}"
        )
        lines = (
            measured(name, runs[0].curve["bytes"][1:], [gaps(one)[1:] for one in runs])
            for name, runs in zip(
                ("uncompressed", *self.few), (uncompressed, *compressed), strict=False
            )
        )
        # drawn: with plots attached
        return replace(worst(verdicts), reason=reason).drawn(
            Series("Loss by bytes", "bytes", "f - f*", tuple(lines), log_x=True, log_y=True)
        )


def gaps(run: Outcome) -> Array:
    """Return f - f* at every round."""
    result: Array = run.curve["loss"] - (run.job.run.problem.constants.f_star or 0.0)
    return result


def gap_at(run: Outcome, most: float) -> float:
    """Return f - f* at the last round within a budget of `most` bytes."""
    return float(gaps(run)[np.searchsorted(run.curve["bytes"], most, side="right") - 1])


claims.register("loss_by_bytes")(LossByBytes())
