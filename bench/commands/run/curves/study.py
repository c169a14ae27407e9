"""Everything about a row that needs no MPI run: tuning, interval, prediction, rate and bound.

One rank studies one row, and returns raw samples for rank 0 to judge. The message-level simulator
runs once, for simulated time and for the arrival order of the reference runs.

A row is one variant on one problem. Its reference runs come from its recursion, the independent
NumPy implementation in `theory.curves`. The rate is the exponent of the error in the run length
(horizon) T. A gap is f - f*, and `points` are the rounds at which a curve is evaluated.
"""

from __future__ import annotations

from collections.abc import Sequence
from copy import copy
from dataclasses import dataclass, field, replace
from math import ceil, sqrt

import numpy as np

from bench.commands.run.curves.adapters import order_of
from bench.commands.run.curves.tables import Table
from bench.harness.jobs import Execution
from bench.harness.runner import simulate_job
from bench.harness.variants import Entry
from mpiddl.arrays import Array
from mpiddl.runtime.record import Curve, due_clocks
from theory.curves.algorithm import Algorithm
from theory.curves.measures import Experiment, Measurement, measure
from theory.curves.objective import LinearModel
from theory.curves.orders import Order, RuleViolation
from theory.curves.prediction import expected_loss, obstacle
from theory.curves.recursion import groups, iterate

__all__ = ["BOUND_STEPS", "Plan", "Sampler", "Study", "study"]

BOUND_STEPS = 512
RATE_STEPS = 128  # the shortest horizon of a rate; doubled where the transient is longer
RATE_STEP_SIZE = 0.3  # there, as a fraction of the tuned one, which is close to instability
PILOT_RUNS, MAX_RUNS = 64, 4096
PRECISION = 0.05  # the relative 95 % half-width from which the number of runs is chosen


@dataclass(frozen=True)
class Plan:
    """What rank 0 has decided about a row before anything runs.

    Parameters
    ----------
    entry, algorithm
        The variant and its description.
    missing : str
        Why the algorithm cannot be iterated; empty if it can.
    step : float or None
        The step size of the MPI run; None takes the best of `grid`.
    grid, default_grid : tuple of float
        Step sizes to tune, and those from which the rate's first step size is tuned.
    f_star, optimum
        The minimum (0 if unknown) and the minimizer (None if unknown).
    experiment : Experiment or None
        The quantity that the row's theorem bounds, with an admissible step size.
    target : float
        The gap to reach, for which the step size is tuned.
    distance_experiment : Experiment or None
        As `experiment`, for the strongly convex theorem; None if its bound is vacuous.
    """

    entry: Entry
    algorithm: Algorithm
    missing: str
    step: float | None
    grid: tuple[float, ...]
    default_grid: tuple[float, ...]
    f_star: float
    optimum: Array | None
    experiment: Experiment | None = None
    target: float = -np.inf
    distance_experiment: Experiment | None = None


@dataclass
class Study:
    """The samples of a row.

    `gaps` (runs, points) is f - f* at `step`, and `tuned_gaps` (points,) the mean at `tuned`, whose
    simulated time and bytes are in `tuned_curve`. `violation` is a rule that its log broke.
    """

    step: float
    simulated: Execution
    gaps: Array
    tuned: float
    tuned_gaps: Array
    tuned_curve: Curve
    violation: str = ""
    prediction: Array | None = None
    no_prediction: str = ""
    rate_experiment: Experiment = Experiment()
    rate: list[Measurement] = field(default_factory=list)
    bound: Measurement | None = None
    distance: Measurement | None = None


class Sampler:
    """Independent runs of a row: by its recursion or, where it has none, in the simulator."""

    def __init__(self, table: Table, plan: Plan, order: Order | None = None) -> None:
        self.table, self.plan, self.order = table, plan, order
        self.objective, run = table.objective(plan.entry), table.job(plan.entry, 1.0).run
        self.points = due_clocks(run.snapshots, run.clocks)
        external = plan.algorithm.up.external or plan.algorithm.down.external
        self.vectorised = table.linear and not plan.missing and not external
        self._calls = 0
        self._curves: dict[tuple[float, ...], Array] = {}

    def gaps(self, steps: Sequence[float]) -> Array:
        """Return f - f* (runs, points) of one new run per step size; inf where it diverged."""
        table, plan, algorithm = self.table, self.plan, self.plan.algorithm
        self._calls += 1
        losses = np.empty((len(steps), len(self.points)))
        for group, draws in groups(algorithm, len(steps), table.seed, self._calls):
            if plan.missing:
                pairs = zip(steps[group], draws.seeds, strict=True)
                losses[group] = [
                    simulate_job(table.job(plan.entry, *p)).curve["loss"] for p in pairs
                ]
                continue
            with_step_sizes = algorithm.with_step(
                np.array(steps[group])[:, None], algorithm.optimizer.schedule
            )
            models = iterate(with_step_sizes, self.objective, draws, self.points, self.order).model
            losses[group] = np.transpose([self.objective.loss(x) for x in models])
        return np.where(np.isfinite(losses), losses - plan.f_star, np.inf)

    def tune(self, grid: tuple[float, ...], target: float = -np.inf) -> tuple[float, Array]:
        """Return the best step size and its mean curve.

        The best is the first to stay below `target`, then the lowest in the last eighth of the run.
        """
        if grid not in self._curves:
            runs = 8 if self.vectorised else 1
            gaps = self.gaps(np.repeat(grid, runs).tolist())
            self._curves[grid] = gaps.reshape(len(grid), runs, -1).mean(axis=1)
        curves = self._curves[grid]
        final_points_below = np.cumprod(curves[:, ::-1] <= target, axis=1).sum(axis=1)
        best = int(
            np.lexsort((curves[:, 7 * len(self.points) // 8 :].mean(axis=1), -final_points_below))[
                0
            ]
        )
        return grid[best], curves[best]

    def ensemble(self, step: float) -> Array:
        """Return the gaps of as many runs as a pilot sample shows that `PRECISION` needs."""
        if not self.vectorised:
            return self.gaps([step] * (8 if self.table.linear and not self.plan.missing else 3))
        pilot = self.gaps([step] * PILOT_RUNS)
        relative_std = (pilot.std(axis=0) / pilot.mean(axis=0)).max()
        needed = (
            min(MAX_RUNS, ceil((2 * relative_std / PRECISION) ** 2))
            if np.isfinite(relative_std)
            else 0
        )
        return np.vstack((pilot, self.gaps([step] * (needed - PILOT_RUNS))))


@np.errstate(all="ignore")  # a step size of the grid may diverge
def study(table: Table, plan: Plan) -> Study:
    """Return the samples of a row."""
    first_step_size = plan.step or plan.grid[0]
    job = table.job(plan.entry, first_step_size)
    runs = {first_step_size: simulate_job(job)}
    try:
        # `services` is the run's event log, and `clocks` its number of rounds.
        order = order_of(plan.algorithm, runs[first_step_size].event_log, job.run.clocks)
        return _study(Sampler(table, plan, order), runs)
    except RuleViolation as violation:
        simulation = runs[first_step_size]
        gaps = simulation.curve["loss"] - plan.f_star
        return Study(
            first_step_size,
            simulation,
            gaps[None],
            first_step_size,
            gaps,
            simulation.curve,
            str(violation),
        )


def _study(sampler: Sampler, runs: dict[float, Execution]) -> Study:
    table, plan, model = sampler.table, sampler.plan, sampler.objective
    tuned, tuned_gaps = sampler.tune(plan.grid, plan.target)
    step = plan.step or sampler.tune(plan.grid)[0]
    # Simulated time and bytes depend on the step size only if the traffic depends on the values.
    fixed_size = plan.entry.parsed.channel.compressor.fixed_size
    timed_step = step if fixed_size and plan.algorithm.architecture != "dynamic" else tuned
    for step_size in {step, timed_step} - runs.keys():
        runs[step_size] = simulate_job(table.job(plan.entry, step_size))
    result = Study(
        step, runs[step], sampler.ensemble(step), tuned, tuned_gaps, runs[timed_step].curve
    )
    if plan.missing or not isinstance(model, LinearModel):
        return result
    algorithm = plan.algorithm.with_step(step, plan.algorithm.optimizer.schedule)
    result.no_prediction = obstacle(algorithm, model)
    if not result.no_prediction:
        result.prediction = expected_loss(algorithm, model, sampler.points) - plan.f_star
    _rate_and_bound(result, sampler, model, sampler.tune(plan.default_grid)[0])
    return result


def _rate_and_bound(result: Study, sampler: Sampler, model: LinearModel, tuned: float) -> None:
    table, plan, order = sampler.table, sampler.plan, sampler.order
    runs = 8 if sampler.vectorised else 4

    # Rates start halfway to the optimum. From x_0 the first few gradients would dominate the mean,
    # which would then fall as 1/T even for a method that stalls.
    halfway = copy(model)
    if plan.optimum is not None:
        halfway.x0 = (model.x0 + plan.optimum) / 2

    def measured(experiment: Experiment, steps: int, constants: bool = False) -> Measurement:
        multiple = 1 if order is None else order.rounds
        rounds = multiple * ceil(plan.algorithm.rounds_for(steps) / multiple)
        sampling = rounds, runs, table.seed, order, constants
        start = model if constants else halfway
        return measure(plan.algorithm, start, plan.optimum, experiment, *sampling)

    theorem = plan.experiment or Experiment()
    # An asynchronous recursion takes one update at a time, so its long runs are slow.
    factors = (1, 4, 16) if sampler.vectorised and order is None and not table.quick else (1, 2, 4)
    shortest = table.steps * ceil(RATE_STEPS * (1 + (theorem.transient > RATE_STEPS)) / table.steps)
    if theorem.shift:  # decreasing step sizes; otherwise constant ones, scaled by 1 / sqrt(T)
        result.rate_experiment = theorem
        result.rate = [measured(theorem, shortest * factor) for factor in factors]
    else:
        quantity = "virtual" if theorem.quantity == "virtual" else "gradient"
        step = RATE_STEP_SIZE * tuned * sqrt(table.steps / shortest)
        result.rate_experiment = base = replace(theorem, quantity=quantity, step=step)
        scaled = {factor: replace(base, step=base.step / sqrt(factor)) for factor in factors}
        result.rate = [measured(one, shortest * factor) for factor, one in scaled.items()]
    if plan.experiment is not None:
        result.bound = measured(plan.experiment, BOUND_STEPS, constants=True)
    if plan.distance_experiment is not None:
        result.distance = measured(plan.distance_experiment, BOUND_STEPS, constants=True)
