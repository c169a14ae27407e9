"""A delay of s rounds increases the stationary error by an exactly known amount.

Theorem     theory.dynamics.delayed: the second moments of x_{t+1} = x_t - gam mean_i g_i(x_{t-s})
            on quadratics. They grow with s and diverge at gam L = 2 sin(pi / (4 s + 2))
Problem     f = |x|^2 / 2 with additive noise, started at the minimum; each all-reduce is applied s
            rounds late (Pipe-SGD: ssp:s / allreduce)
Measured    the mean of |x_t|^2 after a burn-in, relative to its exact value, for every s. At the
            largest s it must differ from the delay-free value
Broken if   updates are applied earlier or later than claimed
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import ClassVar

import numpy as np

from bench.claims import Budget, claims
from bench.harness.jobs import Job, Outcomes
from bench.harness.judge import Subject, Verdict, check_attained, require_control_fails, worst
from bench.output.series import Series, line, mean_line
from mpiddl.arrays import Array
from mpiddl.problems.quadratic import iso
from mpiddl.train import Run
from mpiddl.variant import Variant

WORKERS, DIM, STEP_SIZE = 2, 200, 0.1
ROUNDS, BURN_IN = 120, 40
STALENESS = (0, 1, 2, 4, 8)


@dataclass(frozen=True)
class StalenessPrice:
    """The claim; runs use the staleness values `run`, predictions use `claimed`."""

    run: tuple[int, ...] = STALENESS
    claimed: tuple[int, ...] = STALENESS

    subject: ClassVar[Subject] = Subject(
        "the error at staleness s matches the exact analysis", "theory.dynamics.delayed"
    )

    def jobs(self, budget: Budget) -> Sequence[Job]:
        """Return one run per staleness and seed."""
        return [
            budget.job(
                ("staleness_price", s, seed),
                Run(
                    Variant.parse(f"ssp:{s} / allreduce / identity / whole / sgd:{STEP_SIZE}"),
                    iso(WORKERS, seed, d=DIM, radius=0.0),
                    ROUNDS,
                    every=1,
                ),
            )
            for s in dict.fromkeys(self.run)
            for seed in budget.all_seeds
        ]

    def judge(self, outcomes: Outcomes, budget: Budget) -> Verdict:
        """Compare the error at every staleness with its exact value."""
        errors = [
            [
                float(outcomes["staleness_price", s, seed].curve["distance2"][BURN_IN:-1].mean())
                for seed in budget.all_seeds
            ]
            for s in self.run
        ]
        expected = [exact(s)[BURN_IN:].mean() for s in self.claimed]
        verdicts = [
            check_attained(self.subject, samples, [value] * len(samples), "")
            for samples, value in zip(errors, expected, strict=True)
        ]
        main, longest = worst(verdicts), self.claimed[-1]
        control = check_attained(
            self.subject, errors[-1], [exact(0)[BURN_IN:].mean()] * len(errors[-1]), ""
        )
        reason = (
            f"mean |x_t|^2 / exact value, s = {self.claimed[verdicts.index(main)]}; s = "
            f"{longest} vs. s = 0: {control.measured:.2f}; n = {WORKERS}, "
            f"{budget.describe(WORKERS)}"
        )
        lines = (
            mean_line("measured", self.claimed, list(np.transpose(errors))),
            line("exact", self.claimed, expected, "theory"),
        )
        return replace(require_control_fails(main, control), reason=reason).with_plots(
            Series("Cost of staleness", "staleness s in rounds", "|x|^2", lines)
        )


def exact(s: int) -> Array:
    """Return E|x_t|^2 for t < T, (T,); round T, which drains the pipeline, is excluded."""
    from theory.dynamics.delayed import second_moments
    from theory.testbed import Quadratic

    rounds = np.arange(ROUNDS)
    objective = Quadratic(1, DIM, 1.0, 1.0 / WORKERS, 0.0, 0.0, np.ones(DIM))
    steps = np.full(ROUNDS, STEP_SIZE)
    moments: Array = second_moments(np.maximum(rounds - s, 0), steps, objective).squares.sum(axis=1)
    return moments[np.maximum(rounds - s, 0)]  # the first update is applied after s rounds


claims.register("staleness_price")(StalenessPrice())
