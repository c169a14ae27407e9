"""Decide a row's step size and theorem, and a table's target, before anything runs; rank 0.

A table is one problem, a row one variant (`Entry`) on it, and the target the loss at which the
rows' times and bytes are compared. L is the smoothness constant of the loss.
"""

from __future__ import annotations

from dataclasses import replace
from decimal import ROUND_DOWN, Context
from math import floor, isfinite, log10

import numpy as np

from bench.commands.run.curves.adapters import order_of
from bench.commands.run.curves.study import BOUND_STEPS, Plan, Sampler
from bench.commands.run.curves.tables import Table
from bench.commands.run.curves.translate import algorithm_of, missing_reference
from bench.harness.runner import simulate_job
from bench.harness.targets import Target
from bench.harness.variants import GRIDS, NAMED, Entry, step_size_grid
from theory.curves.guarantees import Guarantee, NoTheorem, guarantee
from theory.curves.objective import LinearModel
from theory.curves.orders import Order, RuleViolation
from theory.curves.prediction import step_limit

__all__ = ["default_grid", "default_target", "plan_row"]

# As a fraction of the initial distance to x*. A tiny step size always gives a bound just below 1.
MAX_USEFUL_BOUND = 0.99


def default_grid(table: Table) -> tuple[float, ...]:
    """Return the step sizes to tune: for a linear model 1, 3, 10, ... from about 0.1 / L."""
    model = table.objective()
    if not isinstance(model, LinearModel):
        return step_size_grid(table.problem(), table.quick)
    first = floor(-2 * log10(model.smoothness + model.row_smoothness / model.batch)) - 2
    return tuple(float(f"{10 ** (k / 2):.0e}") for k in range(first, first + 8))


def _plan(table: Table, entry: Entry, grid: tuple[float, ...] | None) -> Plan:
    run, model, default = table.job(entry, 1.0).run, table.objective(entry), default_grid(table)
    algorithm, step = algorithm_of(run), None
    if entry.has_optimizer:  # the variant sets its own step size
        step = float(algorithm.optimizer.rate)
        grid = (step,)
        default = default if algorithm.plain_sgd else grid
    elif grid is None and isinstance(model, LinearModel):
        step = float(Context(2, ROUND_DOWN).create_decimal(step_limit(algorithm, model)))
    elif grid is None and table.name in GRIDS:
        step = default[0]  # larger steps make the training of a network chaotic
    minimum = table.problem().constants.f_star or 0.0, table.problem().optimum
    return Plan(entry, algorithm, missing_reference(run), step, grid or default, default, *minimum)


def plan_row(
    table: Table, entry: Entry, grid: tuple[float, ...] | None
) -> tuple[Plan, Guarantee | str]:
    """Return the plan of a row, and its theorem or the reason why none applies."""
    plan, model = _plan(table, entry, grid), table.objective(entry)
    # `plan.missing` says why the variant has no NumPy reference implementation.
    if plan.missing or plan.optimum is None or not isinstance(model, LinearModel):
        return plan, plan.missing or "the problem's constants are not computed"

    def order() -> Order:
        """Return the order in which updates arrive in a simulated run."""
        job = table.job(entry, plan.step or plan.grid[0])
        found = order_of(plan.algorithm, simulate_job(job).event_log, job.run.clocks)
        assert found is not None
        return found

    steps = int(plan.algorithm.starts(plan.algorithm.rounds_for(BOUND_STEPS))[-1])
    try:
        found = guarantee(plan.algorithm, model, plan.optimum, steps, order)
    except (NoTheorem, RuleViolation) as reason:
        return plan, str(reason)
    convex = found.strongly_convex
    if (
        convex is not None
        and convex.bound(convex.experiment.step, steps) < MAX_USEFUL_BOUND * convex.initial
    ):
        plan = replace(plan, distance_experiment=convex.experiment)
    return replace(plan, experiment=found.experiment), found


@np.errstate(all="ignore")
def default_target(table: Table, grid: tuple[float, ...] | None) -> Target | None:
    """Return what tuned BSP reaches in an eighth of the steps; None if it diverges."""
    short = replace(table, steps=max(1, table.steps // 8))
    plan = _plan(short, Entry(NAMED["bsp"]), grid)
    value = float(Sampler(short, plan).tune(plan.grid)[1][-1])
    return Target(value, f"tuned bsp after {short.steps} steps") if isfinite(value) else None
