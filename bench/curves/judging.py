"""The work on one row that needs no other rank: its plan, its study and its verdict.

A row is one variant on one problem. Its *plan* has its step sizes and what its theorem bounds. Its
*study* has many runs of its NumPy reference, and the predicted curve. The *baseline* is what
synchronous SGD reaches on the same problem.
"""

import gc
from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from bench.curves.rows import CheckedRow, PackedRow
from bench.harness.jobs import Execution, Job, Outcome
from bench.harness.runner import simulate_job
from bench.harness.targets import Target
from bench.harness.variants import VariantSpec
from bench.options.questions import QuestionOptions
from bench.predictions.adapters import order_of
from bench.predictions.planning import Baseline, baseline, plan_row, variant_plan
from bench.predictions.study import MonteCarloSampler, VariantPlan, VariantStudy, run_study
from bench.predictions.tables import ProblemTable
from mpiddl.errors import MpiddlError
from mpiddl.event_log import replay_order_of
from theory.curves.guarantees import Guarantee
from theory.curves.orders import RuleViolation


def _outcome(job: Job, simulation: Execution, under_mpi: Execution, replayed: bool) -> Outcome:
    """Compare an MPI run with the simulator; an asynchronous one only if it is `replayed`."""
    outcome = replace(Outcome.of(job, simulation, under_mpi, None), diverged=under_mpi.diverged)
    if under_mpi.event_log is None:  # the arrival order does not matter
        return outcome
    if not replayed:
        return replace(outcome, identical=None, difference="")

    try:
        in_logged_order = replace(job.run, replay_order=replay_order_of(under_mpi.event_log))
        replay = simulate_job(Job(job.key, in_logged_order, device=job.device))
    except (MpiddlError, LookupError) as error:  # the log of a faulty library: the row fails
        differs = f"its log, which cannot be replayed ({error!r:.80})"
        return replace(outcome, identical=False, difference=differs)
    return replace(Outcome.of(job, simulation, under_mpi, replay), diverged=under_mpi.diverged)


class RowJudge:
    """Plans and judges rows under the command's options. `baselines` is filled on demand."""

    def __init__(self, options: QuestionOptions) -> None:
        self.options = options
        self.baselines: dict[ProblemTable, Baseline] = {}
        self._own_baselines: dict[tuple[ProblemTable, str], Baseline] = {}  # by optimizer
        self._guarantees: dict[tuple[ProblemTable, VariantSpec], Guarantee | str] = {}

    def _grid(self, table: ProblemTable) -> tuple[float, ...] | None:
        """Return the step sizes that each row chooses from; None if all share the table's."""
        return self.options.grid or table.grid

    def baseline(self, table: ProblemTable) -> Baseline:
        """Return what `bsp` reaches, and the table's target."""
        if table not in self.baselines:
            bsp = baseline(table, self._grid(table))
            if self.options.target is not None:
                bsp = bsp._replace(target=Target(self.options.target, "given"))
            self.baselines[table] = bsp
        return self.baselines[table]

    def baseline_of(self, table: ProblemTable, spec: VariantSpec) -> Baseline:
        """Return the table's baseline or, if a row sets SGD's step size, `bsp` at that one."""
        common = self.baseline(table)
        if spec.own_sgd in ("", f"sgd:{common.step_size:g}"):
            return common
        key = table, spec.own_sgd
        if key not in self._own_baselines:
            self._own_baselines[key] = baseline(table, grid=None, optimizer=spec.own_sgd)
        return self._own_baselines[key]._replace(target=common.target)

    def plan(self, rows: Sequence[tuple[ProblemTable, VariantSpec]]) -> list[VariantPlan]:
        """Return the plans of some rows."""
        plans = []
        for table, spec in rows:
            plan, self._guarantees[table, spec] = plan_row(table, spec, self._grid(table))
            target = self.baseline(table).target
            plans.append(plan if target is None else replace(plan, target=target.value))
        return plans

    @np.errstate(all="ignore")  # a step size of the grid may diverge
    def step_size(self, table: ProblemTable, spec: VariantSpec) -> float:
        """Return the step size of a row's MPI run: its own, the table's, or the best of --grid."""
        plan = variant_plan(table, spec, self._grid(table))
        if plan.step_size is not None:
            return plan.step_size

        job = table.job(spec, plan.grid[0])
        event_log = simulate_job(job).event_log if plan.algorithm.asynchronous else None
        try:
            order = order_of(plan.algorithm, event_log, job.run.rounds)
            return MonteCarloSampler(table, plan, order).tune(plan.grid)[0]
        except RuleViolation:  # the row will fail
            return plan.grid[0]

    def judge(
        self, table: ProblemTable, plan: VariantPlan, study: VariantStudy, under_mpi: Execution
    ) -> CheckedRow:
        """Return a planned row whose study and MPI run have ended."""
        replayed = self.options.full or "bitwise_identical" in self.options.claim_names
        job = table.job(plan.spec, study.step_size)
        outcome = _outcome(job, study.simulation, under_mpi, replayed)
        bsp = self.baseline_of(table, plan.spec)
        guarantee = self._guarantees[table, plan.spec]
        return CheckedRow(table, plan, guarantee, study, outcome, bsp.target, bsp)

    def check(
        self, table: ProblemTable, spec: VariantSpec, step_size: float, under_mpi: Execution
    ) -> PackedRow:
        """Plan, study and judge a row that has run under MPI at `step_size`."""
        (plan,) = self.plan([(table, spec)])
        gc.collect()
        gc.freeze()  # so that the collection after each simulation skips the theorems
        study = run_study(table, plan, step_size)
        return PackedRow(self.judge(table, plan, study, under_mpi))
