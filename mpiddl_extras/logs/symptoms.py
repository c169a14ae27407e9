"""Signs of a broken run that need neither a theorem nor its constants."""

import math

import numpy as np
from scipy.integrate import cumulative_trapezoid

from mpiddl_extras.logs.quantities import curve
from mpiddl_extras.logs.reading.names import QUANTITIES
from mpiddl_extras.logs.reading.reader import Log, LoggedSeries
from mpiddl_extras.logs.trend import RECENT_CHANGES, frozen_from
from mpiddl_extras.logs.verdict import Finding, Verdict
from theory.common.statistics import mean

OVERFLOW_LIMIT = 1e100
MAX_GROWTH = 1e3  # over the start; more counts as divergence
MIN_LATE_LR_FRACTION = 0.01  # of the summed step sizes, in the second half; cosine leaves 0.18
MIN_DESCENT = 0.25  # of sum gam |grad f|^2; the descent lemma gives 0.5 without noise
DESCENT_SIGMAS = 3  # standard errors that make a fall of the loss measurable
MAX_ONGOING_GROWTH = 10  # replaces MAX_GROWTH while a quantity other than a gradient still rises
DRIFT_GROWTH = 2  # models drift apart if their spread grows by this factor
NEAR_PEAK = 0.9  # and ends above this share of its peak
MIN_LATE_PROBES = 5  # to tell a negative estimate from noise
NEGATIVE_COVERAGE = 0.9999  # of the interval of their mean
NEGLIGIBLE_NORM = 1e-6  # share of the largest estimate, below which its sign does not matter

# A rise at the end of a curve. docs/performance.md has the error rates.
RISE_LENGTHS = 40  # numbers of last points that are tried, evenly spaced in their logarithm
MIN_RECENT = 8  # points that give the level before the rise
RISE_CHANCE = 1e-3  # that independent noise puts all of the last points above its quantile
MIN_RISE_QUANTILE = 0.8  # for many points, whose noise need not be independent
RISE_NOISE_FACTOR = 2  # times that quantile
MIN_RISE = 0.05  # share of the descent
MIN_DOUBLING_RISE = 0.01  # replaces it if the level more than doubles


def finite_prefix(run: LoggedSeries) -> LoggedSeries:
    """Return a run up to its first overflow."""
    keep = np.logical_and.accumulate(np.abs(run.values) < OVERFLOW_LIMIT)
    return LoggedSeries(run.steps[keep], run.values[keep], run.label)


def _display_name(column: str, run: LoggedSeries) -> str:
    return f"{column} of {run.label}" if run.label else column


def find_overflow(log: Log) -> Finding | None:
    """Find a quantity that ends as NaN or infinity."""
    for column in (x for x in log.columns if x in QUANTITIES):
        for run in log.columns[column]:
            if (index := len(finite_prefix(run).steps)) < len(run.steps):
                what = f"{_display_name(column, run)} is {run.values[index]:.3g}"
                return Finding(Verdict.FAILS, f"diverged: {what} at step {run.steps[index]:.0f}")
    return None


def find_negative_norm(log: Log) -> Finding | None:
    """Find an estimate of |grad f|^2 whose second half is significantly negative, and so biased."""
    runs = log.columns.get("grad_norm2", [])
    if not runs or find_overflow(log):
        return None
    for run in runs:
        late = run.values[run.steps >= run.steps[[0, -1]].mean()]
        if len(late) < MIN_LATE_PROBES:
            continue
        level = mean(late, NEGATIVE_COVERAGE)
        if level.high < -NEGLIGIBLE_NORM * np.abs(run.values).max():
            name = _display_name("grad_norm2", run)
            reason = f"{name} is biased: it averages {level.value:.3g} in the second half"
            return Finding(Verdict.UNDECIDED, reason, "log the loss too")
    return None


def find_blowup(column: str, run: LoggedSeries) -> Finding | None:
    """Find a last value far above the first ones, which an average could hide."""
    y = run.values
    early = np.abs(y[: max(2, len(y) // 10)]).max()
    is_rising = len(y) > 4 and (np.diff(y[-4:]) > 0).all() and y[-1] == y.max()
    max_growth = MAX_ONGOING_GROWTH if is_rising and not column.startswith("grad") else MAX_GROWTH
    if y[-1] > max_growth * early > 0:
        reason = f"diverged: {_display_name(column, run)} grows from {y[0]:.3g} to {y[-1]:.3g}"
        return Finding(Verdict.FAILS, reason)
    return None


def find_late_rise(column: str, run: LoggedSeries) -> Finding | None:
    """Find last values that are all far above the level before them and its noise.

    The fewer they are, the more they must stand out.
    """
    y = run.values
    longest = min(len(y) - MIN_RECENT, len(y) // 3)
    if longest < 1:
        return None

    start = np.median(y[:3])
    for count in np.unique(np.geomspace(1, longest, RISE_LENGTHS).round().astype(int))[::-1]:
        before = y[:-count]
        level = np.median(before[-max(MIN_RECENT, count) :])
        rise = y[-count:].min() - level
        if rise <= abs(start - level) * (MIN_DOUBLING_RISE if rise > abs(level) else MIN_RISE):
            continue

        # The noise is how the changes over as many points scatter, after the curve's first third.
        changes = (before[count:] - before[:-count])[len(before) // 3 :]
        quantile = max(1 - RISE_CHANCE ** (1 / count), MIN_RISE_QUANTILE)
        noise = np.quantile(abs(changes - np.median(changes)), quantile)
        if rise > RISE_NOISE_FACTOR * noise:
            reason = f"{_display_name(column, run)} ends at {y[-1]:.4g}, up from {level:.4g}"
            return Finding(Verdict.UNDECIDED, reason, "continue the run, to see if it recovers")
    return None


def find_freeze(column: str, run: LoggedSeries, f_star: float | None = None) -> Finding | None:
    """Find a quantity that stops changing abruptly, where a converging one would slow down."""
    series = curve(column, [run], f_star)
    if len(series.t) < 10 or (index := frozen_from(series)) is None:
        return None
    reason = f"{_display_name(column, run)} is exactly {run.values[-1]:.6g}"
    reason += f" from step {run.steps[index]:.0f} on"
    if not 0 < index < RECENT_CHANGES:
        return Finding(Verdict.FAILS, f"stalled: {reason}")
    reason += ": it has either converged or stalled"
    return Finding(Verdict.UNDECIDED, reason, "log every early step")


def vanished_step_size(log: Log) -> str | None:
    """Describe a schedule under which the second half of a run cannot move."""
    for run in map(finite_prefix, log.columns.get("lr", ())):
        if len(run.steps) > 2:
            total = cumulative_trapezoid(run.values, run.steps, initial=0)
            late = total[-1] - np.interp(run.steps[[0, -1]].mean(), run.steps, total)
            if late <= MIN_LATE_LR_FRACTION * total[-1]:
                end = f"{_display_name('lr', run)} ends at {run.values[-1]:.2g}"
                share = late / (total[-1] or 1)
                return f"{end}, and the second half has {share:.2%} of the summed step sizes"
    return None


def descent_shortfall(log: Log, step_size: float | None) -> str | None:
    """Describe how the loss of the second half falls short of what the gradients promise.

    A step lowers the loss by about gam |grad f|^2, unless noise cancels that. A run that is frozen,
    biased or at its noise floor delivers none of it.
    """
    loss = curve("loss", log.columns["loss"], None)
    third_quarter, last_quarter = np.array_split(loss.mean[loss.t >= loss.t[-1] / 2], 2)
    if len(last_quarter) < 2:
        return "the second half has too few values of the loss"

    # The fall from the third quarter to the last must be measurable.
    # For values with independent noise, y_0 - 2 y_1 + y_2 has the variance 6 noise^2.
    noise = math.sqrt(np.mean(np.diff(np.r_[third_quarter, last_quarter], 2) ** 2) / 6)
    fall = float(third_quarter.mean() - last_quarter.mean())
    if fall <= DESCENT_SIGMAS * noise * math.sqrt(2 / len(last_quarter)) + loss.resolution:
        return "the loss does not fall measurably in the second half"

    if "grad_norm2" not in log.columns or not (step_size or "lr" in log.columns):
        return None
    gradient = curve("grad_norm2", log.columns["grad_norm2"], None)
    rates = curve("lr", log.columns["lr"], None) if "lr" in log.columns else None
    gam = np.interp(gradient.t, rates.t, rates.mean) if rates else step_size or 0.0
    # The quarters' centres are T / 4 steps apart.
    expected = np.mean((gam * gradient.mean)[gradient.t >= gradient.t[-1] / 2]) * loss.t[-1] / 4
    if fall < MIN_DESCENT * expected:
        return f"in the second half the loss falls by {fall / expected:.0%} of sum lr |grad f|^2"
    return None


def find_blanks(log: Log, last_step: float = np.inf) -> Finding | None:
    """Find values that are left empty up to `last_step`, which rule out a pass."""
    if log.blank_from is None or log.blank_from > last_step:
        return None
    reason = f"values are empty from step {log.blank_from}, which is how pandas writes NaN"
    return Finding(Verdict.UNDECIDED, reason, "write nan there, or remove those rows")


def find_bad_values(log: Log) -> Finding | None:
    """Find blank or unplaced values, diverging workers or a late rise, which rule out a pass."""
    if blanks := find_blanks(log):
        return blanks

    # consensus2 is the models' mean squared distance from their mean. Average it by fifths.
    # Workers that share a model cannot drift apart: their probes differ since it moves.
    shared_steps = {run.label: run.steps for run in log.columns.get("shared_model", ())}
    for run in log.columns.get("consensus2", ()):
        if len(run.steps) >= 10 and run.steps[-1] not in shared_steps.get(run.label, ()):
            even_steps = np.linspace(run.steps[0], run.steps[-1], 1000)  # early probes are denser
            fifths = np.interp(even_steps, run.steps, run.values).reshape(5, -1).mean(axis=1)
            if fifths[-1] > DRIFT_GROWTH * fifths[0] and fifths[-1] > NEAR_PEAK * fifths.max():
                reason = f"the workers' models drift apart: consensus2 grows to {fifths[-1]:.3g}"
                return Finding(Verdict.UNDECIDED, reason, "log the loss of their mean instead")

    # A gradient may grow while the loss falls, so it is not tested.
    rises = (
        find_late_rise(x, run) for x in ("loss", "distance2") for run in log.columns.get(x, ())
    )
    return log.objection or next(filter(None, rises), None)
