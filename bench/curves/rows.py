"""A finished row: its checks, its verdict, and its entry in table.json.

A row is one variant on one problem. Its evidence has two links: the MPI run must equal the
variant's reference, an independent version in NumPy, and many runs of that reference must agree
with theory. A gap is the loss above its minimum, f - f*.
"""

import re
from dataclasses import asdict, dataclass, fields, replace
from functools import cached_property
from math import inf, nan
from typing import Any

from bench.curves.lateness import rounds_late
from bench.curves.mpi_run import measurements
from bench.curves.timing import mean_seconds
from bench.harness.jobs import Outcome
from bench.harness.targets import Target, TargetCost, crossing, value_at
from bench.output.numbers import DIVERGED_ABOVE
from bench.output.schema import RowRecord
from bench.output.uncertainty import COVERAGE
from bench.predictions import convergence
from bench.predictions.checks import Check, Status, summary, verdict
from bench.predictions.planning import Baseline
from bench.predictions.reference import check_run
from bench.predictions.study import VariantPlan, VariantStudy
from bench.predictions.tables import ProblemTable
from mpiddl.arrays import Array
from mpiddl.runtime.record import Curve
from mpiddl.variant.spelling import split
from theory.common.statistics import Estimate, mean
from theory.curves.guarantees import Guarantee

THEORY_CHECKS = ("prediction", "rate", "bound")  # every row has these, if only as skipped


@dataclass(frozen=True, eq=False)
class CheckedRow:
    """One variant on one problem."""

    table: ProblemTable
    plan: VariantPlan
    guarantee: Guarantee | str  # its theorem, or the reason why it has none
    study: VariantStudy  # the reference runs
    outcome: Outcome  # the library's runs, under MPI and simulated
    target: Target | None
    baseline: Baseline = Baseline()

    @property
    def name(self) -> str:
        """The variant's name."""
        return self.plan.spec.name

    @property
    def step_choice(self) -> str:
        """How the step size was chosen, in words. Only rows that agree in this are ranked."""
        if self.plan.step_size is None and len(self.plan.grid) > 1:
            return "each at its best step size"
        optimizer = split(self.record["variant"])[-1].strip()
        if re.fullmatch(r"sgd:[-+.\de]+", optimizer):
            return f"at step size {self.study.step_size:g}"
        return f"with {optimizer}"

    @property
    def is_tuned_to_edge(self) -> bool:
        """Whether the row chose the smallest or the largest step size of a grid."""
        grid = self.plan.grid
        is_tuned = self.plan.step_size is None and len(grid) > 1
        return is_tuned and self.study.step_size in (min(grid), max(grid))

    @cached_property
    def checks(self) -> dict[str, Check]:
        """All checks by name."""
        study = self.study
        guarantee = self.guarantee

        # The first link: the library against the reference.
        checks = check_run(self.outcome)
        for name, failure in self._failures_in_simulator().items():
            if checks[name].status is not Status.FAILED:
                checks[name] = replace(failure, detail=f"{failure.detail} (in the simulator)")

        # Stop here if theory cannot be applied to the reference runs.
        if not self.plan.missing_reference:
            checks["compressor"] = convergence.check_compressor(self.plan.algorithm)
            if checks["compressor"].status is Status.FAILED:  # the theory assumes a correct one
                return checks | dict.fromkeys(THEORY_CHECKS, checks["compressor"])
        if checks["divergence"].status is Status.PASSED and not (study.gaps < DIVERGED_ABOVE).all():
            checks["divergence"] = Check(Status.UNDECIDED, "other seeds diverge: lower the step")
        if not self.table.is_linear or self.plan.missing_reference or study.rule_violation:
            skipped = Check(Status.NOT_APPLICABLE, "computed for linear models only")
            if self.table.is_linear:
                reason = self.plan.missing_reference or "the log cannot be followed"
                skipped = Check(Status.UNDECIDED, reason)
            return checks | dict.fromkeys(THEORY_CHECKS, skipped)

        # The second link: the reference runs against the predicted curve and the theorem's rate.
        checks["prediction"] = convergence.check_prediction(study)
        if checks["prediction"].status is Status.NOT_APPLICABLE and study.sampled_gaps is not None:
            checks["samples"] = convergence.check_samples(study)
        checks["rate"] = convergence.check_rate(study, guarantee)
        predicted = checks.get("samples", checks["prediction"]).status is Status.PASSED
        if predicted and checks["rate"].status is Status.UNDECIDED:  # the curve is the finer test
            checks["rate"] = replace(checks["rate"], status=Status.NOT_APPLICABLE)

        # The theorem's bounds, and its promise not to diverge.
        checks["bound"] = convergence.check_bound(study, guarantee)
        if not isinstance(guarantee, str) and guarantee.strongly_convex is not None:
            checks["distance"] = convergence.check_distance(study, guarantee.strongly_convex)
        if checks["divergence"].status is Status.UNDECIDED and not isinstance(guarantee, str):
            if guarantee.admits(study.step_size, self.table.steps):
                checks["divergence"] = Check(Status.FAILED, "diverged at an admissible step size")
        return checks

    def _failures_in_simulator(self) -> dict[str, Check]:
        """Return the failed checks of an asynchronous row's simulated run.

        Its arrival order is seeded. The real one can hide a bug, as by never reaching a bound.
        """
        if self.study.rule_violation:
            return {"rules": Check(Status.FAILED, self.study.rule_violation)}
        if self.study.simulation.event_log is None:
            return {}
        simulated = Outcome.of(self.outcome.job, self.study.simulation, under_mpi=None, replay=None)
        reference = check_run(simulated, with_stall=False)["reference"]
        return {"reference": reference} if reference.status is Status.FAILED else {}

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
        return mean(final, COVERAGE) if (final < DIVERGED_ABOVE).all() else Estimate(inf, inf, inf)

    @property
    def curve_check(self) -> Check:
        """The check of the curve: against samples if these decide it, or else the prediction."""
        samples = self.checks.get("samples")
        if samples is not None and samples.status is not Status.NOT_APPLICABLE:
            return samples
        return self.checks["prediction"]

    @property
    def prediction(self) -> Array | None:
        """The expected gaps (points,), unless there are none or they cannot be trusted."""
        if self.curve_check.status is Status.NOT_APPLICABLE:
            return None
        if "samples" in self.checks and self.study.sampled_gaps is not None:
            return self.study.sampled_gaps.mean(axis=0)
        return self.study.prediction

    @property
    def target_cost(self) -> TargetCost:
        """Simulated seconds and bytes until the mean gap reaches the target; NaN for never."""
        return TargetCost(self.record["seconds_to_target"], self.record["bytes_to_target"])

    def _costs(self) -> tuple[TargetCost, TargetCost]:
        """Return the cost of the target at the row's step size, and at the tuned one."""
        study = self.study
        target = self.target.value if self.target else nan
        point = crossing(study.gaps.mean(axis=0), target)
        tuned_point = crossing(study.tuned_gaps, target)
        own_curve = study.simulation.curve
        seconds = own_curve["seconds"]
        if self.verdict != "FAILS":  # a faulty library may hang with other times
            last = max(point or 0, tuned_point or 0)
            seconds = mean_seconds(self.table, self.outcome.job, study, last)

        def cost(at: float | None, curve: Curve) -> TargetCost:
            if at is None:
                return TargetCost(nan, nan)
            # The tuned step size may send other messages, and so take longer than the row's own.
            difference = value_at(curve["seconds"] - own_curve["seconds"], at)
            return TargetCost(value_at(seconds, at) + difference, value_at(curve["bytes"], at))

        return cost(point, own_curve), cost(tuned_point, study.tuned_curve)

    @property
    def chosen_step_size(self) -> float | None:
        """The step size of the MPI run, unless the variant sets its own."""
        return None if self.plan.spec.has_optimizer else self.study.step_size

    @cached_property
    def record(self) -> dict[str, Any]:
        """The row of table.json."""
        study = self.study
        rate = self.checks["rate"]
        guarantee = self.guarantee
        cost, tuned_cost = self._costs()
        predicted_gap = nan if self.prediction is None else float(self.prediction[-1])

        grid = self.plan.grid
        measured = RowRecord(
            name=self.name,
            step_size=self.chosen_step_size,
            at_grid_edge=len(grid) > 1 and study.tuned_step_size in (grid[0], grid[-1]),
            gap=self.gap.value,
            gap_low=self.gap.low,
            gap_high=self.gap.high,
            target=self.target.value if self.target else None,
            seconds_to_target=cost.seconds,
            bytes_to_target=cost.bytes,
            **measurements(self.outcome),
        )
        return {
            **asdict(measured),
            **summary(self.checks),
            "runs": len(study.gaps),
            "tuned_step_size": None if self.plan.spec.has_optimizer else study.tuned_step_size,
            "tuned_seconds_to_target": tuned_cost.seconds,
            "tuned_bytes_to_target": tuned_cost.bytes,
            "predicted_gap": None if self.prediction is None else predicted_gap,
            "gap_over_bsp": _ratio(self.gap.value, self.baseline.gap),
            "predicted_gap_over_bsp": _ratio(predicted_gap, self.baseline.predicted_gap),
            "bsp_step_size": self.baseline.step_size,
            "theorem": None if isinstance(guarantee, str) else guarantee.theorem.name,
            "rate_predicted": None if isinstance(guarantee, str) else guarantee.exponent,
            "rate_measured": rate.value,
            "bound_ratio": self.checks["bound"].value,
            "rounds_late": rounds_late(self.outcome.job.run, study.simulation.event_log),
        }


class PackedRow:
    """A judged row that can be sent to another rank: without its table, job and theorem."""

    def __init__(self, row: CheckedRow) -> None:
        self.plan = replace(row.plan, simulation=None)
        self.study = row.study
        self.baseline = row.baseline
        self.target = row.target
        self.checks = row.checks
        self.record = row.record
        names = (field.name for field in fields(Outcome) if field.name != "job")
        self.outcome = {name: getattr(row.outcome, name) for name in names}

    def unpack(self, table: ProblemTable) -> CheckedRow:
        """Return the row, given this rank's copy of its table."""
        outcome = Outcome(table.job(self.plan.spec, self.study.step_size), **self.outcome)
        theorem = "it was applied on another rank"
        row = CheckedRow(table, self.plan, theorem, self.study, outcome, self.target, self.baseline)

        # Fill the cached properties.
        vars(row).update(checks=self.checks, record=self.record)
        return row


def _ratio(gap: float, bsp_gap: float) -> float | None:
    return gap / bsp_gap if 0 < bsp_gap < inf and 0 <= gap < inf else None
