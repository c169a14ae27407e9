"""Compare a run with a baseline: the steps, bytes and seconds that each needs to the same loss.

Near a noise floor, a slightly different loss takes very different times. So the runs are compared
at two levels of the loss:

target          the baseline's final loss plus its uncertainty; shows whether the run gets there
resolved level  the lowest loss that the baseline still passes quickly; shows how fast the run is

At either level, the ratio of the run's steps to the baseline's has an interval for noise and seeds.
The run fails if the interval lies above the allowed slowdown. It holds if the interval lies below
and the run reaches the target in time. A curve has the steps `t` and the smoothed losses `y`.

Losses are averaged over windows of 20 % of the step. An interval covers two standard errors of the
noise, and an assumed difference between single seeds: a factor of 1.2 in steps, or 2 % of the
descent and at most 5 % of the loss.
"""

import math
from collections.abc import Callable
from dataclasses import astuple, dataclass, field
from itertools import product
from operator import truediv

import numpy as np

from mpiddl_extras.logs.quantities import Curve, curve
from mpiddl_extras.logs.reading.alternatives import Reading
from mpiddl_extras.logs.reading.names import COSTS, QUANTITIES
from mpiddl_extras.logs.reading.reader import Log
from mpiddl_extras.logs.reading.steps import UNKNOWN_EPOCH_ADVICE
from mpiddl_extras.logs.smoothing import SmoothedCurve, smooth
from mpiddl_extras.logs.symptoms import find_bad_values, find_blowup, find_freeze, find_overflow
from mpiddl_extras.logs.verdict import Finding, Verdict
from theory.common.errors import InputError
from theory.common.statistics import Estimate

MAX_SLOWDOWN = 1.5
MIN_POINTS = 10
SIGMAS = 2.0  # standard errors on each side of an interval
# Two seeds of one method are assumed to differ in their steps, or else in their loss by the smaller
# of two shares.
STEP_SPREAD = 1.2  # the factor between their steps
DESCENT_SPREAD = 0.02  # share of the loss's fall after the first 1 % of the steps
LOSS_SPREAD = 0.05  # share of the final loss
MIN_SPREAD = 1e-4  # share of the loss's range, for a loss that ends at 0 or falls at once
STEP_SIZE_TOLERANCE = 0.1  # schedules whose mean relative difference is smaller count as the same
MAX_NOISE_SHARE = 0.1  # the largest share of the baseline's descent that noise may hide
HELD_OUT_ADVICE = "compare a held-out loss with --column loss=NAME"

Readings = list[tuple[Reading | None, Callable[[], Log]]]  # None stands for the one that is used


@dataclass
class BaselineCosts:
    """The steps, seconds and bytes that the run and the baseline need to reach `level`."""

    slowdown: float
    unit: str
    notes: list[str]
    curves: tuple[SmoothedCurve, ...] = ()
    target: float | None = None  # the baseline's final loss plus its uncertainty
    level: float | None = None
    amounts: dict[str, tuple[float, float]] = field(default_factory=dict)  # (run, baseline) by cost
    ratios: dict[str, Estimate] = field(default_factory=dict)  # the run's over the baseline's


def against_baseline(
    run: Log, base: Log, slowdown: float = MAX_SLOWDOWN
) -> tuple[Finding, BaselineCosts]:
    """Return whether `run` needs at most `slowdown` times the steps of `base`, and the costs."""
    finding, costs = _compare(run, base, slowdown)

    # The verdict must be the same for the other readings of either log, or of both.
    runs: Readings = [(None, lambda: run), *run.alternatives.items()]
    bases: Readings = [(None, lambda: base), *base.alternatives.items()]
    for (ours, read_run), (theirs, read_base) in product(runs, bases):
        if reading := ours or (theirs and theirs._replace(flag="--baseline-column")):
            with reading.named_in_errors():
                logs = (read_run(), read_base())
            if logs[0].unit == logs[1].unit:
                reading.require_same_verdict(finding, _compare(*logs, slowdown)[0])
    return finding, costs


def _compare(run: Log, base: Log, slowdown: float) -> tuple[Finding, BaselineCosts]:
    if not 1 <= slowdown < math.inf:
        raise InputError(f"--slowdown must be at least 1, got {slowdown:g}")
    if run.unit != base.unit:
        raise InputError(
            f"the run counts {run.unit}s, but the baseline {base.unit}s. Log steps, or give the "
            "steps per count of each with --steps-per-count RUN BASELINE"
        )

    # Each log needs a loss that does not diverge, with enough points.
    notes = [*run.notices, *(f"baseline: {x}" for x in base.notices if x not in run.notices)]
    costs = BaselineCosts(slowdown, run.unit, list(dict.fromkeys(notes)))
    for name, log in (("baseline", base), ("run", run)):
        if "loss" not in log.columns:
            raise InputError(f"the {name} has no loss. Choose one with --column loss=NAME")
        blowups = (find_blowup("loss", one) for one in log.columns["loss"])
        if failure := find_overflow(log) or next(filter(None, blowups), None):
            unusable = Finding(Verdict.UNDECIDED, f"the baseline {failure.reason}", "repair it")
            return (failure if log is run else unusable), costs
    losses = [curve("loss", log.columns["loss"], None) for log in (run, base)]
    if (points := min(len(loss.t) for loss in losses)) < MIN_POINTS:
        reason = f"a log is too short: {points} points"
        return Finding(Verdict.UNDECIDED, reason, f"log at least {MIN_POINTS} points"), costs

    # Steps before either log begins, as in two continuations of one checkpoint, are not counted.
    # A log begins one interval before its first point, at t_0 - (t_1 - t_0).
    origin = max(0.0, min(2 * loss.t[0] - loss.t[1] for loss in losses))
    if origin:
        costs.notes.append(f"{run.unit}s are counted from {origin:.0f}, where the logs begin")

    # Judge by the steps, and convert them to the other costs that both logs have.
    ours, theirs = costs.curves = tuple(smooth(loss.t - origin, loss.runs) for loss in losses)
    factors = run.step_factors[0] / base.step_factors[1], run.step_factors[1] / base.step_factors[0]
    pair = _CurvePair(ours, theirs, losses, factors)
    finding = _judge(costs, pair)
    for name in COSTS:
        if costs.ratios and name in run.costs and name in base.costs:
            _add_cost(costs, name, (run, base), origin)

    # A run that is fast enough may still show a symptom that rules out a pass.
    if finding.verdict is Verdict.HOLDS:
        freezes = (find_freeze(x, one) for x in QUANTITIES for one in run.columns.get(x, ()))
        if freeze := next(filter(None, freezes), None):
            return Finding(Verdict.UNDECIDED, freeze.reason, "find out why it stopped"), costs
        if not run.held_out:
            finding = finding._replace(
                advice=f"a training loss misses data left out; {HELD_OUT_ADVICE}"
            )
        objection = find_bad_values(run) or base.objection
        finding = objection or _find_too_low_loss(pair, run, base) or finding
    return finding, costs


class _CurvePair:
    """A run and its baseline; `seed_scale` is 1 for single runs and shrinks with more seeds.

    `factors` bound the true ratio of their steps over the counted one; see `Log.step_factors`.
    """

    def __init__(
        self,
        run: SmoothedCurve,
        base: SmoothedCurve,
        losses: list[Curve],
        factors: tuple[float, float],
    ) -> None:
        self.factors = factors
        self.run = run
        self.base = base
        self.has_single_seed = min(len(loss.runs) for loss in losses) == 1
        self.seed_scale = math.sqrt(np.mean([1 / len(loss.runs) for loss in losses]))

        # The margin is how far the loss of another seed may end from the baseline's.
        descent = np.interp(base.t[-1] / 100, base.t, base.y) - base.y[-1]
        margin = min(DESCENT_SPREAD * descent, LOSS_SPREAD * abs(base.y[-1]))
        margin = max(margin, MIN_SPREAD * np.ptp(base.y))
        self.margin = float(self.seed_scale * margin + losses[1].resolution)

        # The difference of two equally noisy curves has sqrt(2) times the standard error of one.
        # A run's own noise must not make its target easier, so only the baseline's counts here.
        self.uncertainty = np.hypot(self.margin, SIGMAS * math.sqrt(2) * base.error)
        self.target = float(base.y[-1] + self.uncertainty[-1])

    def lowest_resolved_loss(self) -> float:
        """Return the lowest loss above the target that the baseline still passes quickly.

        Quickly means steps(loss - uncertainty) / steps(loss) <= STEP_SPREAD. If no loss meets
        that, take the one with the least such ratio.
        """
        levels = np.maximum(self.base.y, self.target)
        steps = np.array([self.base.steps_to(level) for level in levels])
        steps_to_pass = np.array([self.base.steps_to(level) for level in levels - self.uncertainty])

        # All quick levels tie at STEP_SPREAD. The levels fall, so the last of them is the lowest.
        spread = np.maximum(steps_to_pass / steps, STEP_SPREAD)
        spread[levels == self.target] = math.inf
        return float(levels[np.flatnonzero(spread == spread.min())[-1]])

    def steps_to(self, level: float, shift: float = 0) -> tuple[float, float]:
        """Return the run's and the baseline's steps to `level`, with `shift` added to the run.

        If the run ends above `level`, return all its steps, and the baseline's to that final loss.
        """
        lowest = max(level, self.run.y[-1] + shift)
        return self.run.steps_to(level - shift), self.base.steps_to(lowest)

    def ratio(self, level: float) -> Estimate:
        """Return the ratio of `steps_to`, with an interval for noise and for other seeds."""
        # Shift the run's loss down and up by sqrt(margin² + SIGMAS² (sum of both errors²)).
        errors = self.run.error_at(level), self.base.error_at(max(level, self.run.y[-1]))
        shift = math.hypot(self.margin, SIGMAS * math.hypot(*errors))
        # Seeds differ most in where they end, so a failure there needs a second margin.
        second_margin = self.margin if level == self.target else 0
        low = truediv(*self.steps_to(level, -shift - second_margin))
        value = truediv(*self.steps_to(level))
        high = truediv(*self.steps_to(level, shift))

        # The interval also covers the factor by which the steps of seeds differ.
        spread = STEP_SPREAD**self.seed_scale
        low, high = min(low, value / spread), max(high, value * spread)
        return Estimate(value, low * self.factors[0], high * self.factors[1])

    def reaches_target_by(self, steps: float) -> bool:
        """Whether the run is at the target, or nearly so and at a pace to be there by `steps`."""
        t = self.run.t
        y = self.run.y
        if t[-1] < self.base.steps_to(self.target):  # a run that was cut short could still stall
            return bool(y[-1] <= self.target)

        # Extrapolate the last slope in log t, to at most twice the run's length.
        slope = (np.interp(t[-1] / STEP_SPREAD, t, y) - y[-1]) / math.log(STEP_SPREAD)
        return bool(y[-1] - slope * np.clip(math.log(steps / t[-1]), 0, math.log(2)) <= self.target)


def _judge(costs: BaselineCosts, pair: _CurvePair) -> Finding:
    """Return the verdict, and store in `costs` the level and the steps that it rests on."""
    limit = costs.slowdown
    units = f"{costs.unit}s"
    end = float(pair.run.y[-1])
    if pair.uncertainty[-1] > MAX_NOISE_SHARE * np.ptp(pair.base.y):
        reason = "the baseline's loss does not fall clearly, given its noise"
        return Finding(Verdict.UNDECIDED, reason, "log from step 0, more often, or more seeds")

    level = pair.lowest_resolved_loss()
    ratio = pair.ratio(level)
    at_target = pair.ratio(pair.target)
    max_steps = limit * pair.base.steps_to(pair.target) / pair.factors[1]
    in_time = pair.reaches_target_by(max_steps)

    # Compare at the resolved level, except in three cases in which the target says more.
    starts_slowly = ratio.low > limit
    target_decides = at_target.low > limit or at_target.high <= limit
    catches_up = starts_slowly and at_target.value <= limit
    falls_behind = not starts_slowly and not in_time
    if target_decides or catches_up or falls_behind:
        level = pair.target
        ratio = at_target

    costs.target = pair.target
    costs.level = max(level, end)
    costs.amounts["steps"] = pair.steps_to(level)
    costs.ratios["steps"] = ratio

    reason = f"the run needs {ratio.value:.2f} times the {units} to reach {costs.level:.4g}"
    if end > pair.target:
        reason += f"; it ends at {end:.4g}, and the baseline at {pair.base.y[-1]:.4g}"
    if ratio.low > limit:
        return Finding(Verdict.FAILS, reason)
    if ratio.high <= limit and not in_time and max_steps > pair.run.t[-1]:
        return Finding(Verdict.UNDECIDED, reason, f"continue it to {max_steps:,.0f} {units}")
    if ratio.low / pair.factors[0] > limit or ratio.high / pair.factors[1] <= limit < ratio.high:
        return Finding(Verdict.UNDECIDED, reason, UNKNOWN_EPOCH_ADVICE)
    if ratio.high > limit or not in_time:
        seeds = "one seed" if pair.has_single_seed else "these seeds"
        reason += f"; {seeds} cannot decide whether it costs over {limit:g} times the {units}"
        return Finding(Verdict.UNDECIDED, reason, "give more seeds of both, or log more often")
    return Finding(Verdict.HOLDS, reason)


def _add_cost(costs: BaselineCosts, name: str, logs: tuple[Log, Log], origin: float) -> None:
    """Convert the steps to seconds or bytes; the interval is that of the steps."""
    spent = []
    for log, steps in zip(logs, costs.amounts["steps"], strict=True):
        cumulative = curve(name, log.costs[name], None)
        before = cumulative.mean[0] if origin else 0
        spent.append(float(np.interp(steps + origin, cumulative.t, cumulative.mean) - before))

    run_cost, base_cost = spent
    if base_cost > 0:
        steps_ratio = costs.ratios["steps"]
        costs.amounts[name] = (run_cost, base_cost)
        scale = run_cost / base_cost / steps_ratio.value
        costs.ratios[name] = Estimate(*(scale * x for x in astuple(steps_ratio)))


def _find_too_low_loss(pair: _CurvePair, run: Log, base: Log) -> Finding | None:
    """Flag a training loss that ends lower at the same step sizes, as it does on less data."""
    if run.held_out or any("lr" not in log.columns for log in (run, base)):
        return None
    ours, theirs = (curve("lr", log.columns["lr"], None) for log in (run, base))
    difference = abs(np.interp(theirs.t, ours.t, ours.mean) - theirs.mean).mean()
    same_step_sizes = difference < STEP_SIZE_TOLERANCE * theirs.mean.mean()
    if same_step_sizes and pair.run.y[-1] < pair.base.y[-1] - pair.uncertainty[-1]:
        reason = "the loss ends lower at the same step sizes, as it does when data are left out"
        return Finding(Verdict.UNDECIDED, reason, HELD_OUT_ADVICE)
    return None
