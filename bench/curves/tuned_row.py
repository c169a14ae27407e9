"""A table row: the results of one variant at its chosen step size."""

from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from functools import cached_property
from math import inf, isfinite, nan
from typing import Any

import numpy as np

from bench.claims.bytes_on_the_wire import traffic_matches
from bench.harness.jobs import Outcome, Outcomes, timing_dependent
from bench.harness.predict import cost_per_round, dense_bytes
from bench.harness.sweep import StepSizes, TunedTable, final_gap
from bench.harness.targets import Target, TargetCost, common_target, cost_to_target
from bench.harness.variants import VariantSpec
from bench.output import schema
from bench.predictions.checks import Check, summary
from bench.predictions.reference import check_run
from bench.predictions.table_rows import table_row
from bench.predictions.translate import algorithm_of, missing_parts
from mpiddl.architecture.allreduce import AllReduce, group_size
from mpiddl.architecture.scatter import uses_scatter
from mpiddl.event_log import EVENT_FIELDS
from theory.common.statistics import Estimate, mean
from theory.communication.cost import NumericCost

COVERAGE = 0.95  # of the confidence interval of a row's final gap


@dataclass(frozen=True)
class TunedRow:
    """One variant at its chosen step size."""

    spec: VariantSpec
    step_size: float | None  # None if the variant string specifies one
    at_grid_edge: bool  # whether the step size is the first or last tried
    outcomes: Sequence[Outcome]  # one per seed; the first was run under MPI too
    target: Target | None
    is_best: bool = False  # whether no other row of the table has a lower mean f - f*

    @property
    def mpi_outcome(self) -> Outcome:
        """The outcome of the first seed, which also ran under MPI."""
        return self.outcomes[0]

    @cached_property
    def gap(self) -> Estimate:
        """The final f(xbar) - f*, with its confidence interval over seeds; inf on divergence."""
        gaps = [final_gap(outcome) for outcome in self.outcomes]
        return mean(gaps, COVERAGE) if all(map(isfinite, gaps)) else Estimate(inf, inf, inf)

    @property
    def accuracy(self) -> float:
        """The final accuracy on held-out samples; NaN if there are none."""
        return float(np.mean([outcome.curve["accuracy"][-1] for outcome in self.outcomes]))

    @cached_property
    def predicted_cost(self) -> NumericCost | None:
        """The predicted messages and bytes per round, or None if there is no formula."""
        return cost_per_round(self.mpi_outcome.job.run)

    @property
    def traffic_matches(self) -> bool:
        """Whether the traffic of every run matches the formula; True if there is no formula."""
        if (cost := self.predicted_cost) is None:
            return True
        return all(traffic_matches(outcome, cost.messages, cost.bytes) for outcome in self.outcomes)

    @property
    def exceeds_dense(self) -> bool:
        """Whether the variant compresses but sends more than an uncompressed all-reduce."""
        run = self.mpi_outcome.job.run
        per_worker = self.mpi_outcome.sent / (run.problem.workers * run.rounds)
        return self.spec.compressed and per_worker > dense_bytes(run)

    @property
    def bytes_over_float32(self) -> float | None:
        """Bytes sent / those of a float32 all-reduce at every step; None for one worker."""
        run = self.mpi_outcome.job.run
        # In an all-reduce, all workers together send 2 (n - 1) vectors, here of 4 bytes an entry.
        per_step = 2 * (run.problem.workers - 1) * 4 * run.problem.layout.size
        steps = run.variant.sync.start(run.rounds)
        return self.mpi_outcome.sent / (per_step * steps) if per_step else None

    @cached_property
    def target_cost(self) -> TargetCost | None:
        """The time and bytes needed to reach the target, or None."""
        return cost_to_target(self.outcomes, self.target)

    @property
    def staleness(self) -> Mapping[str, float] | None:
        """The mean and maximum staleness of reads under MPI, in rounds; None if synchronous."""
        event_log = self.mpi_outcome.event_log
        if event_log is None or not timing_dependent(self.mpi_outcome.job.run):
            return None
        values = event_log[:, EVENT_FIELDS.index("staleness")]
        values = values[values >= 0]  # -1 marks events without a read
        return {"mean": float(values.mean()), "max": int(values.max())} if values.size else None

    @cached_property
    def checks(self) -> dict[str, Check]:
        """The checks of the MPI run against its NumPy reference, event log and cost formulas."""
        return check_run(self.mpi_outcome)

    def as_dict(self) -> dict[str, Any]:
        """Return the row of table.json."""
        run = self.mpi_outcome.job.run
        outcome = self.mpi_outcome
        variant = run.variant
        curve = outcome.mpi_curve or outcome.curve
        to_target = self.target_cost or TargetCost(nan, nan)

        record = schema.RowRecord(
            problem=run.problem.name,
            name=self.spec.name,
            variant=str(variant),
            synchronization=str(variant.sync),
            architecture=str(variant.architecture),
            compressor=str(variant.channel),
            step_size=self.step_size,
            at_grid_edge=self.at_grid_edge,
            n=run.problem.workers,
            servers=variant.architecture.servers,
            rounds=run.rounds,
            gap=self.gap.value,
            gap_low=self.gap.low,
            gap_high=self.gap.high,
            accuracy=self.accuracy,
            bytes_per_round=outcome.sent / run.rounds,
            bytes_formula=None if self.predicted_cost is None else self.predicted_cost.bytes,
            total_bytes=outcome.sent,
            bytes_over_float32=self.bytes_over_float32,
            messages=int(curve["messages"][-1]),
            wall_seconds=float(curve["seconds"][-1]),
            simulated_seconds=float(outcome.curve["seconds"][-1]),
            wait_fractions=dict(zip(("simulator", "mpi"), outcome.wait_fractions, strict=False)),
            target=self.target.value if self.target else None,
            seconds_to_target=to_target.seconds,
            bytes_to_target=to_target.bytes,
            repeatable=not timing_dependent(run),
            staleness=self.staleness,
            identical=outcome.identical,
            is_best=self.is_best,
            method=None if missing_parts(run) else table_row(algorithm_of(run)),
        )
        return schema.with_synonyms(asdict(record)) | summary(self.checks)


def excess_warning(row: TunedRow) -> str:
    """Return the warning for an all-gather that sends more than no compression, or ""."""
    run = row.mpi_outcome.job.run
    architecture = run.variant.architecture
    compressor = run.variant.channel.compressor
    problem = run.problem
    n = run.problem.workers // group_size(architecture)
    has_default_form = isinstance(architecture, AllReduce) and not architecture.reduce
    if not (has_default_form and row.exceeds_dense) or compressor.allreducible:
        return ""

    remedy = "compress more, or use identity"
    scatter_sends_less = uses_scatter("auto", compressor, (), problem.layout.size, problem.dtype, n)
    if scatter_sends_less and getattr(architecture, "collective", "") != "auto":
        remedy = "use allreduce:auto or allreduce:reduce=scatter"
    return f"sends more than a dense all-reduce: {remedy}"


def build_rows(
    table: TunedTable, choice: StepSizes, finished: Outcomes, given_target: float | None
) -> list[TunedRow]:
    """Return the rows of `table`; the target is derived from them unless it is given."""
    runs = {
        spec: [finished[table.key(spec, choice[spec], seed)] for seed in table.seeds]
        for spec in table.specs
    }
    target = common_target(given_target, runs)

    unranked = []
    for spec, outcomes in runs.items():
        tried = spec.step_sizes(table.grid)
        step_size = choice[spec]
        at_grid_edge = len(tried) > 1 and step_size in (tried[0], tried[-1])
        unranked.append(TunedRow(spec, step_size, at_grid_edge, outcomes, target))

    best = min((row.gap.value for row in unranked), default=inf)
    return [replace(row, is_best=row.gap.value == best < inf) for row in unranked]
