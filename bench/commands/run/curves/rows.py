"""A finished row: its checks, its verdict, and its entry in table.json."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cached_property
from math import inf, nan
from typing import Any

import numpy as np

from bench.commands.run.curves.checks import Check, Status, summary, verdict
from bench.commands.run.curves.convergence import (
    check_bound,
    check_compressor,
    check_distance,
    check_prediction,
    check_rate,
)
from bench.commands.run.curves.study import Plan, Study
from bench.commands.run.curves.tables import Table
from bench.commands.run.rows import TunedRow
from bench.harness.jobs import Outcome
from bench.harness.targets import Target, TargetCost
from theory.curves.guarantees import Guarantee
from theory.empirical.statistics import Estimate, mean

__all__ = ["CheckedRow"]


@dataclass(frozen=True, eq=False)
class CheckedRow:
    """One variant on one problem. `guarantee` is its theorem, or the reason why it has none.

    `outcome` holds the library's curves: `real` under MPI, and `curve` in the simulator. `study`
    holds the reference runs, of the independent NumPy implementation, and their `gaps` f - f*. If
    there is no such implementation, `plan.missing` says why.
    """

    table: Table
    plan: Plan
    guarantee: Guarantee | str
    study: Study
    outcome: Outcome
    target: Target | None

    @property
    def name(self) -> str:
        """The variant's name."""
        return self.plan.entry.name

    @cached_property
    def checks(self) -> dict[str, Check]:
        """All checks by name."""
        study, guarantee, checks = self.study, self.guarantee, dict(self.traffic.checks)
        if study.violation and checks["rules"].status is not Status.FAILED:
            checks["rules"] = Check(Status.FAILED, f"{study.violation} (in the simulator)")
        if not self.plan.missing and self.plan.algorithm.up.external is not None:
            checks["compressor"] = check_compressor(self.plan.algorithm)
        if checks["divergence"].status is Status.PASSED and not (study.gaps < 1e100).all():
            checks["divergence"] = Check(Status.UNDECIDED, "other seeds diverge: lower the step")
        if not study.rate:
            absent = Check(Status.NOT_APPLICABLE, "computed for linear models only")
            if self.table.linear:
                absent = Check(Status.UNDECIDED, self.plan.missing or "the log cannot be followed")
            return checks | dict.fromkeys(("prediction", "rate", "bound"), absent)
        checks["prediction"] = check_prediction(study)
        checks["rate"] = check_rate(study, guarantee)
        checks["bound"] = check_bound(study, guarantee)
        if not isinstance(guarantee, str) and guarantee.strongly_convex is not None:
            checks["distance"] = check_distance(study, guarantee.strongly_convex)
        if checks["divergence"].status is Status.UNDECIDED and not isinstance(guarantee, str):
            if guarantee.admits(study.step, self.table.steps):
                checks["divergence"] = Check(Status.FAILED, "diverged at an admissible step size")
        return checks

    @property
    def verdict(self) -> str:
        """HOLDS, FAILS or UNDECIDED."""
        return verdict(self.checks.values()).value

    @cached_property
    def gap(self) -> Estimate:
        """The final f - f* with its 95 % interval.

        This is the mean of the reference runs. Where the MPI run fails, they do not describe the
        library, and the MPI run's own value is given instead.
        """
        final = self.study.gaps[:, -1]
        if any(self.checks[name].status is Status.FAILED for name in ("reference", "rules")):
            final = (self.outcome.mpi_curve or self.outcome.curve)["loss"][-1:] - self.plan.f_star
        return mean(final, 0.95) if (final < 1e100).all() else Estimate(inf, inf, inf)

    @property
    def reached(self) -> TargetCost:
        """Simulated seconds and bytes until the target at the tuned step size; NaN for never."""
        target = self.target.value if self.target else nan
        # The default target is a point of BSP's own curve, computed on another rank.
        below = np.flatnonzero(self.study.tuned_gaps <= target + 1e-9 * abs(target))
        if not below.size:
            return TargetCost(nan, nan)
        curve = self.study.tuned_curve
        return TargetCost(float(curve["seconds"][below[0]]), float(curve["bytes"][below[0]]))

    @cached_property
    def traffic(self) -> TunedRow:
        """The run's bytes, times, staleness and own checks, as in the tables of --full."""
        entry, grid, study = self.plan.entry, self.plan.grid, self.study
        at_grid_edge = len(grid) > 1 and study.tuned in (grid[0], grid[-1])
        return TunedRow(
            entry,
            None if entry.has_optimizer else study.step,
            at_grid_edge,
            [self.outcome],
            self.target,
        )

    @cached_property
    def record(self) -> dict[str, Any]:
        """The row of table.json."""
        study, rate, guarantee = self.study, self.checks["rate"], self.guarantee
        return {
            **self.traffic.as_dict(),
            **summary(self.checks),
            "gap": self.gap.value,
            "gap_low": self.gap.low,
            "gap_high": self.gap.high,
            "runs": len(study.gaps),
            "accuracy": float((self.outcome.mpi_curve or self.outcome.curve)["accuracy"][-1]),
            "tuned_step_size": None if self.plan.entry.has_optimizer else study.tuned,
            "seconds_to_target": self.reached.seconds,
            "bytes_to_target": self.reached.bytes,
            "predicted_gap": None if study.prediction is None else float(study.prediction[-1]),
            "theorem": None if isinstance(guarantee, str) else guarantee.theorem.name,
            "rate_predicted": None if isinstance(guarantee, str) else guarantee.exponent,
            "rate_measured": rate.value,
            "bound_ratio": self.checks["bound"].value,
        }
