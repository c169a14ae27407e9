"""Decide a table's step size, baseline and target, and a row's theorem; rank 0."""

from collections.abc import Iterable
from dataclasses import replace
from decimal import ROUND_DOWN, Context
from math import floor, isfinite, log10, nan
from typing import NamedTuple

import numpy as np

from bench.commands.run.curves.adapters import order_of
from bench.commands.run.curves.study import BOUND_STEPS, PILOT_RUNS, Plan, Sampler, allowed_error
from bench.commands.run.curves.tables import Table
from bench.commands.run.curves.translate import algorithm_of, missing_reference
from bench.harness.runner import simulate_job
from bench.harness.targets import Target
from bench.harness.variants import GRIDS, NAMED, Entry, step_size_grid
from theory.curves.guarantees import Guarantee, NoTheorem, guarantee
from theory.curves.objective import LinearModel
from theory.curves.orders import Order, RuleViolation
from theory.curves.prediction import default_step_size, sampled_loss

# As a fraction of the initial distance to x*. A tiny step size always gives a bound just below 1.
MAX_USEFUL_BOUND = 0.99
MAX_HALVINGS = 2  # of the step size, while the prediction's relative error is above MAX_ERROR
MAX_ERROR = 0.15
BSP = Entry(NAMED["bsp"])


class Baseline(NamedTuple):
    """BSP's final gap, measured and predicted (NaN if there is none), and the default target."""

    gap: float = nan
    predicted_gap: float = nan
    target: Target | None = None


def default_grid(table: Table) -> tuple[float, ...]:
    """Return the step sizes to tune: 1, 3, 10, ... from about 0.1 / L if linear and L-smooth."""
    model = table.objective()
    if not isinstance(model, LinearModel):
        return step_size_grid(table.problem(), table.quick)
    first = floor(-2 * log10(model.smoothness + model.row_smoothness / model.batch)) - 2
    return tuple(float(f"{10 ** (k / 2):.0e}") for k in range(first, first + 8))


@np.errstate(all="ignore")
def table_step_size(table: Table, entries: Iterable[Entry]) -> float:
    """Return the step size of all rows that do not set their own."""
    model, grid = table.objective(), default_grid(table)
    if isinstance(model, LinearModel):
        runs = (table.job(one, 1.0).run for one in entries if not one.has_optimizer)
        step = default_step_size(model, table.problem().optimum, map(algorithm_of, runs))
        for _ in range(MAX_HALVINGS):
            if not _mispredicted(Sampler(table, _plan(table, BSP, grid)), model, step):
                break
            step /= 2
        return float(Context(2, ROUND_DOWN).create_decimal(step))
    if table.name in GRIDS:
        return grid[0]  # larger steps make the training of a network chaotic
    return Sampler(table, _plan(table, BSP, grid)).tune(grid)[0]


def _mispredicted(sampler: Sampler, model: LinearModel, step: float) -> bool:
    """Return whether the prediction is far from samples of the process that it approximates."""
    prediction, algorithm = sampler.predict(step)[0], sampler.plan.algorithm.with_step(step)
    if prediction is None:
        return False
    gaps = sampled_loss(algorithm, model, sampler.points, None, PILOT_RUNS) - sampler.plan.f_star
    return bool((np.abs(prediction - gaps.mean(axis=0)) > allowed_error(gaps, MAX_ERROR)).any())


def _plan(table: Table, entry: Entry, grid: tuple[float, ...] | None) -> Plan:
    run, default = table.job(entry, 1.0).run, default_grid(table)
    algorithm, step = algorithm_of(run), None
    if entry.has_optimizer:  # the variant sets its own step size
        step = float(algorithm.optimizer.rate)
        grid = (step,)
        default = default if algorithm.plain_sgd else grid
    elif grid is None:
        step = table.step_size or table_step_size(table, [entry])
    minimum = table.problem().constants.f_star or 0.0, table.problem().optimum
    return Plan(entry, algorithm, missing_reference(run), step, grid or default, default, *minimum)


def plan_row(
    table: Table, entry: Entry, grid: tuple[float, ...] | None
) -> tuple[Plan, Guarantee | str]:
    """Return the plan of a row, and its theorem or the reason why none applies."""
    plan, model = _plan(table, entry, grid), table.objective(entry)
    if plan.missing_reference or plan.optimum is None or not isinstance(model, LinearModel):
        return plan, plan.missing_reference or "the problem's constants are not computed"

    def order() -> Order:
        """Return the order in which updates arrive in a simulated run."""
        nonlocal plan
        job = table.job(entry, plan.step_size or plan.grid[0])
        simulation = plan.simulation or simulate_job(job)
        plan = replace(plan, simulation=simulation)
        arrival_order = order_of(plan.algorithm, simulation.event_log, job.run.clocks)
        assert arrival_order is not None
        return arrival_order

    steps = int(plan.algorithm.round_starts(plan.algorithm.rounds_for(BOUND_STEPS))[-1])
    try:
        theorem = guarantee(plan.algorithm, model, plan.optimum, steps, order)
    except (NoTheorem, RuleViolation) as reason:
        return plan, str(reason)
    if (convex := theorem.strongly_convex) is not None:
        if convex.bound(convex.experiment.step, steps) < MAX_USEFUL_BOUND * convex.initial:
            plan = replace(plan, distance_experiment=convex.experiment)
    return replace(plan, experiment=theorem.experiment), theorem


@np.errstate(all="ignore")
def baseline(table: Table, grid: tuple[float, ...] | None) -> Baseline:
    """Return what a row `bsp` gives, whether or not the table has one."""
    sampler = Sampler(table, _plan(table, BSP, grid))
    step = sampler.plan.step_size or sampler.tune(sampler.plan.grid)[0]
    gaps, prediction = sampler.ensemble(step).mean(axis=0), sampler.predict(step)[0]
    quarter = max(1, len(gaps) // 4)
    target = Target(float(gaps[quarter]), f"bsp after {sampler.points[quarter]} steps")
    # On the noise floor, chance would decide which rows cross the target and when.
    if table.linear and target.value < 2 * gaps[-1] < gaps[0]:
        target = Target(2 * float(gaps[-1]), "twice the final gap of bsp")
    predicted = nan if prediction is None else float(prediction[-1])
    return Baseline(float(gaps[-1]), predicted, target if isfinite(target.value) else None)


def default_target(table: Table, grid: tuple[float, ...] | None) -> Target | None:
    """Return the target of `baseline`; None if BSP diverges."""
    return baseline(table, grid).target
