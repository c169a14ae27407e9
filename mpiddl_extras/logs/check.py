"""Judge a logged curve by a theorem.

A pass needs evidence about the quantity that the theorem bounds: a bound that demands real progress
and is met, or a fall at the predicted rate that lasts to the end. Divergence and stalls are tested
first. Floor and exponent are asymptotic statements, so they cannot fail a run that meets the bound.

The floor is the level that a curve approaches, and the exponent its log-log slope. `Bound` predicts
them, and `Fit` measures them.

`check` collects the `Evidence`. Each `_find_...` then looks for one symptom, and returns None if it
is absent. Each `_judge...` gives the verdict on one aspect of the curve.

The thresholds are heuristics. docs/performance.md has the error rates of the verdicts.

HOLDS      A fall must last to the end, within 0.15 of the predicted exponent. Unless the bound is
           met, a nonconvex theorem also needs a logged loss to fall in the second half, by a
           quarter of the sum of lr times grad_norm2.
FAILS      also if the curve freezes, lr vanishes while it is high, or its exponent stays too flat
           for two decades.
UNDECIDED  also if only the loss is known to fall, the floor's height is unknown, a frozen run would
           meet the bound too, f_star is where the log ends, or the constants violate a condition.
           So is a rise of the last values that stands out from the noise and undoes 5 % of the
           descent, or 1 % if the level more than doubles. In a very noisy curve it can be missed.

R2, and Delta if f_star is set, default to the first row of a log that starts at step 0 or 1. A
constant-step bound is not evaluated if lr varies. quantities.py converts other logged quantities.
"""

import math
from dataclasses import dataclass, field, replace

import numpy as np

from mpiddl_extras.logs import symptoms
from mpiddl_extras.logs.bound import INITIAL_ERRORS, STABILITY_MEASURES, Bound, symbol_names
from mpiddl_extras.logs.comparison import Comparison, compare
from mpiddl_extras.logs.constants import find_theorem, number_of_workers, validate, with_gam_for_lr
from mpiddl_extras.logs.fit import Exponent, Fit, fit
from mpiddl_extras.logs.quantities import Conversion, Curve, choose_conversion, curve, factor_value
from mpiddl_extras.logs.reading.names import QUANTITIES
from mpiddl_extras.logs.reading.reader import Log, LoggedSeries
from mpiddl_extras.logs.reading.steps import UNKNOWN_EPOCH_ADVICE
from mpiddl_extras.logs.symptoms import (
    OVERFLOW_LIMIT,
    find_blowup,
    finite_prefix,
    vanished_step_size,
)
from mpiddl_extras.logs.trend import Trend, measure_trend
from mpiddl_extras.logs.verdict import Finding, Verdict
from theory.common.choices import INITIAL_SPREAD, NUM_WORKERS
from theory.common.errors import InputError
from theory.testbed import Floats
from theory.theorem import Theorem

MIN_POINTS = 10
MIN_STEPS = 50
MIN_SPAN = 8  # last step / first step
EXPONENT_TOLERANCE = 0.15  # a factor log T adds 0.14 at T = 1000
STALL_FRACTION = 0.02  # a smaller relative change leaves a curve level
MIN_PROGRESS = 0.1  # a smaller relative fall is not clear progress
GOAL_RATIO = 0.1  # of the start; a bound or a final level below it shows real progress
GEOMETRIC_EXPONENT = -1.5  # stands for geometric decay, which outruns every power
SLOW_CAVEAT = "an ill-conditioned problem can look like this for long"
VARYING_LR_NOTE = "lr varies, but the bound is for a constant gam, so it is not evaluated"

# The given constants against the log.
FLOOR_ALLOWANCE = 2  # a level may be this many times the permitted floor, for sampling error
CONSTANT_LR_TOLERANCE = 1e-6  # logged step sizes this close, relatively, are one constant
GIVEN_LR_TOLERANCE = 0.01  # a larger relative difference between gam and lr gets a note
BELOW_F_STAR_SIGMAS = 6  # a loss that ends this many standard errors below f_star refutes it
EXACT_F_STAR = 1e-4  # a loss this near, in units of a round f_star's last digit, confirms it
MAX_F_STAR_ROUNDING = 0.01  # an f_star read off the log is rounded by at most this share

# Rises. A gradient may grow, to these multiples of its start, while a nonconvex loss falls.
MAX_RISE_AFTER_PEAK = 3  # if it has clearly fallen again; this still counts as progress
MAX_ONGOING_RISE = 10  # if it is still growing
MAX_FINISHED_RISE = 100  # if it has stopped growing
DIVERGING_REBOUND = 0.25  # a curve that gives back this share of its fall diverges
SUSPECT_REBOUND = 10  # a curve that ends at this multiple of its lowest level cannot pass

OWN_LOG_COLUMNS = {"workers", "consensus2"}  # by which a file of `log=` is known
GRADIENT_ESTIMATES = ("grad_norm2", "grad_variance")  # what one of them lacks, the other has

# The end of a curve.
END_SIGMAS = 3  # the final level is known to within this many standard errors
VANISHED_RATIO = 1e-6  # below this share of its largest value, a curve is at zero
FLUCTUATING_NOISE = 0.02  # noise above this share of the final level suggests a noise floor
MASKING_NOISE = 0.25  # noise above this share of it could hide a trend
NEAR_FLOOR = 0.7  # a curve has flattened if its fitted floor is this share of the final level
MAX_SLOPE_INTERVAL = 0.3  # and if the interval of its slope is narrower than this


@dataclass
class Evidence:
    """The measurements behind a verdict, with the missing constants and violated conditions."""

    bound: Bound
    conversion: Conversion
    curve: Curve | None = None
    fit: Fit | None = None
    comparison: Comparison | None = None
    missing: list[str] = field(default_factory=list)
    violated: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)

    def advice(self, otherwise: str = "run 10 times longer") -> str:
        """Return `otherwise`, and the alternative of giving the missing constants."""
        constants = " ".join(f"{name}=..." for name in self.missing)
        return f"{otherwise}, or add --set {constants}" if constants else otherwise

    def within_floor(self, level: float) -> bool:
        """Whether the given constants permit a logged `level` forever, up to sampling error."""
        lower = factor_value(self.conversion.lower, self.bound.values)
        if not (lower and self.bound.floor and self.curve and self.curve.min_is_zero):
            return False
        return lower * level <= FLOOR_ALLOWANCE * self.bound.floor


def check(log: Log, theorem: str, **constants: float) -> tuple[Finding, Evidence]:
    """Return the verdict on a log, and the measurements behind it.

    Raises `InputError` if a constant is invalid, or no column is related to the theorem's quantity.
    So it does if the verdict depends on whether an unused column is the step or names the runs.
    """
    finding, evidence = _check_all_epoch_lengths(log, theorem, constants)
    for reading, read in log.alternatives.items():
        with reading.named_in_errors():
            other, _ = _check_all_epoch_lengths(read(), theorem, constants)
        reading.require_same_verdict(finding, other)
    return finding, evidence


def _check_all_epoch_lengths(
    log: Log, theorem: str, constants: dict[str, float]
) -> tuple[Finding, Evidence]:
    """Give a verdict only if it stands for the shortest and the longest epochs that fit the log."""
    finding, evidence = _check_reading(log, theorem, constants)
    if finding.verdict is not Verdict.UNDECIDED:
        for factor in set(log.step_factors) - {1}:
            other, _ = _check_reading(_with_steps_scaled(log, factor), theorem, constants)
            if other.verdict is not finding.verdict:
                reason = f"{finding.reason}, but not if the run took {factor:.2g} times the steps"
                return Finding(Verdict.UNDECIDED, reason, UNKNOWN_EPOCH_ADVICE), evidence
    return finding, evidence


def _with_steps_scaled(log: Log, factor: float) -> Log:
    """Scale the steps after the first, which gives the initial errors."""

    def scaled(run: LoggedSeries) -> LoggedSeries:
        return run._replace(steps=np.where(run.steps > 1, run.steps * factor, run.steps))

    return replace(log, columns={name: [*map(scaled, runs)] for name, runs in log.columns.items()})


def _check_reading(log: Log, theorem: str, constants: dict[str, float]) -> tuple[Finding, Evidence]:
    # The theorem's bound, the column to compare with it, and the constants that are missing.
    selected = find_theorem(theorem)
    notes = list(dict.fromkeys(log.notices))
    log, values, updates_per_step = _in_units_of(selected, log, validate(constants), notes)
    negative_norm = symptoms.find_negative_norm(log)
    if negative_norm and log.columns.keys() & {"loss", "distance2"}:
        notes.append(f"{negative_norm.reason}, so it and grad_variance are not used")
        others = {x: runs for x, runs in log.columns.items() if x not in GRADIENT_ESTIMATES}
        log = replace(log, columns=others)
    logged = {column: runs for column, runs in log.columns.items() if column in QUANTITIES}
    conversion = choose_conversion(selected, logged, values)
    bound = _bound(selected, values, log, notes, first_step=updates_per_step)
    evidence = Evidence(bound, conversion, violated=bound.violated_conditions(), notes=notes)
    needed = symbol_names(*(x for x in (conversion.lower, conversion.upper) if x is not None))
    needed |= {"f_star"} if conversion.column == "loss" else set()
    unknown = [] if VARYING_LR_NOTE in notes else bound.missing
    evidence.missing = list(dict.fromkeys([*unknown, *sorted(needed - set(values))]))

    # Measure the curve, as far as it is finite.
    f_star = values.get("f_star")
    runs = [finite_prefix(run) for run in logged[conversion.column]]
    if all(len(run.steps) for run in runs):
        evidence.curve = curve(conversion.column, runs, f_star, conversion.power)
    if diverged := symptoms.find_overflow(log):
        return diverged, evidence
    series = evidence.curve
    assert series is not None
    if negative_norm and series.column == "grad_norm2":
        return negative_norm, evidence
    if any(len(run.steps) != len(series.t) for run in runs):
        notes.append("the runs log different steps; their mean covers the range that they share")
    loss = curve("loss", logged["loss"], f_star) if "loss" in logged else None
    if loss and f_star is not None:
        _validate_f_star(loss, f_star)

    applies = log.unit == "step" and selected.measure not in STABILITY_MEASURES
    if applies and series.min_is_zero and not (bound.missing or evidence.violated):
        evidence.comparison = compare(series, conversion, bound)
    if _long_enough(series):
        shift = max(values.get("a", 1) - 1, 0) if "a" in bound.symbols else 0
        evidence.fit = fit(series, shift)
        if shift:
            notes.append("exponents and their ranges are in terms of step + a")

    # A failure comes first. A pass also needs the theorem's conditions, and no other symptom.
    findings = _find_fault(evidence, log, series), _judge(evidence, log, series, loss)
    finding = min(filter(None, findings), key=lambda one: one.verdict is not Verdict.FAILS)
    if finding.verdict is not Verdict.FAILS and evidence.violated:
        reason = f"the theorem does not cover this run: {'; '.join(evidence.violated)}"
        steps = f" ({bound.step_range})" if bound.step_range else ""
        advice = f"rerun within the conditions{steps}, or leave out the constants to check the rate"
        finding = Finding(Verdict.UNDECIDED, reason, advice)
    elif finding.verdict is Verdict.HOLDS:
        finding = symptoms.find_bad_values(log) or _find_circular_f_star(series, f_star) or finding
    return finding, evidence


def _has_unequal_weights(log: Log) -> bool:
    """A log that was begun with equal weights shows unequal ones by a fraction in `workers`."""
    has_fractions = any((run.values % 1 > 0).any() for run in log.columns["workers"])
    return has_fractions or "effective_workers" in log.columns


def _in_units_of(
    theorem: Theorem, log: Log, given: dict[str, float], notes: list[str]
) -> tuple[Log, dict[str, float], int]:
    """Return the log and the constants in the theorem's units, and the factor on the log's steps.

    A file of `log=` is in the library's units. Any other may be of the user's own server, so its
    columns are taken as they are.
    """
    units = theorem.units
    is_converted = units.counts_gradients and OWN_LOG_COLUMNS <= log.columns.keys()
    if is_converted and _has_unequal_weights(log):
        raise InputError(
            f"{theorem.name} is about workers of equal weight, but those of this log have unequal "
            "ones. Compare it with another run by --baseline"
        )
    n = number_of_workers(given)
    if is_converted and not given.keys() & {"n", NUM_WORKERS}:
        n = max(1, round(log.columns["workers"][0].values.max()))
        given = {"n": n} | given
    values, on_lr = with_gam_for_lr(theorem, given, n)
    notes += on_lr

    if not (is_converted and n):
        if units.counts_gradients:
            notes.append(
                f"the log is taken to be in the theorem's units. In mpiddl, {units}: for such a "
                "log, add --set lr=... n=N and --steps-per-count N"
            )
        return log, values, 1

    factor = 1 if log.has_converted_steps else units.updates_per_step(n)
    columns = {
        column: [run._replace(steps=run.steps * factor) for run in runs]
        for column, runs in log.columns.items()
    }
    if "lr" in columns:
        scale = units.gam(1, n)
        columns["lr"] = [run._replace(values=run.values * scale) for run in columns["lr"]]
    notes.append(f"the log is of n={n} workers: {units}. Steps and step sizes here are T and gam")
    return replace(log, columns=columns), values, factor


def _bound(
    theorem: Theorem, given: dict[str, float], log: Log, notes: list[str], first_step: int
) -> Bound:
    """Return the bound, with the constants that the log itself determines."""
    bound = Bound(theorem, given)
    values = bound.values
    symbols = bound.symbols
    always_used = {"f_star", "L", "mu", "d"} | ({"n"} if theorem.units.counts_gradients else set())
    if unused := sorted(set(values) - (symbols - {"T"}) - always_used):
        notes.append(f"constants not used: {', '.join(unused)}")
    values.pop("T", None)

    # The step size, if the logged one is constant.
    if "lr" in log.columns and "gam" in symbols:
        rates = np.concatenate([run.values for run in log.columns["lr"]])
        if not np.allclose(rates, rates[0], rtol=CONSTANT_LR_TOLERANCE, atol=0):
            values.pop("gam", None)
            notes.append(VARYING_LR_NOTE)
        elif "gam" in values and not math.isclose(
            values["gam"], rates[0], rel_tol=GIVEN_LR_TOLERANCE
        ):
            notes.append(f"gam={values['gam']:g} is used, although the logged lr is {rates[0]:g}")
        elif "gam" not in values and 0 < rates[0] < OVERFLOW_LIMIT:
            values["gam"] = float(rates[0])
            notes.append(f"gam={rates[0]:g} is taken from the column lr")

    # The initial errors, from the first row.
    for name, column in (("Delta", "loss"), ("R2", "distance2"), (INITIAL_SPREAD, "consensus")):
        runs = log.columns.get(column)
        zero = values.get("f_star") if column == "loss" else 0
        if name in symbols - set(values) and runs and zero is not None:
            start = float(np.mean([run.values[0] for run in runs])) - zero
            if all(run.steps[0] <= first_step for run in runs) and 0 <= start < OVERFLOW_LIMIT:
                values[name] = start
                notes.append(f"{name}={start:.4g} is taken from the first {column}")

    # The noise and the number of workers, from the columns of `log=`.
    for name, column in (("sigma2", "grad_variance"), ("n", "workers")):
        if name in symbols - set(values) and column in log.columns:
            means = [  # over steps, since early probes are denser
                np.average(run.values, weights=np.diff(run.steps, append=run.steps[-1] + 1))
                for run in log.columns[column]
            ]
            level = float(np.mean(means))
            if 0 < level < OVERFLOW_LIMIT:
                values[name] = round(level) if name == "n" else level
                note = f"{name}={values[name]:.4g} is the mean of the column {column}"
                if name == "n" and _has_unequal_weights(log):
                    whole = bound.for_effective_workers(level)
                    values |= whole
                    used = " ".join(f"{key}={value:.4g}" for key, value in whole.items())
                    note = f"the log has {level:.4g} effective workers, for which {used} is used"
                notes.append(note)

    may_grow_with_n = symbols & {"H", "lam", "nu", "m", "omega"}
    if set(bound.missing) - INITIAL_ERRORS == {"n"} and not may_grow_with_n:
        values["n"] = 1
        notes.append("n=1 is assumed, which gives the weakest bound")
    return Bound(theorem, values)


def _validate_f_star(loss: Curve, f_star: float) -> None:
    """Reject an f_star that the loss stays below; single minibatch losses may be lower."""
    late = loss.mean[-max(len(loss.t) // 4, MIN_POINTS) :]
    if len(late) < MIN_POINTS:
        return
    upper_limit = late.mean() + BELOW_F_STAR_SIGMAS * late.std() / len(late) ** 0.5
    if upper_limit < -2 * loss.resolution:
        raise InputError(
            f"the loss ends at {late.mean() + f_star:.7g}, below f_star={f_star:.7g}. "
            "Give the minimum of the logged loss, or leave out f_star"
        )


def _find_circular_f_star(series: Curve, f_star: float | None) -> Finding | None:
    """Flag an f_star that may be read off the log, since every run converges to its own end.

    It was not if it is 0, or if the loss settles on it to many more digits than it has.
    """
    if series.column != "loss" or not f_star:
        return None

    # `unit` is the place value of f_star's last digit.
    digits = next(k for k in range(18) if float(f"{f_star:.{k}e}") == f_star)
    unit = 10.0 ** (math.floor(math.log10(abs(f_star))) - digits)
    late = _last_tenth(series)
    if np.abs(late).max() < EXACT_F_STAR * unit and digits < 2:
        return None

    rounding = max(series.resolution, min(unit, MAX_F_STAR_ROUNDING * abs(f_star)))
    noise = END_SIGMAS * float(np.diff(late).std()) / math.sqrt(len(late))
    if min(abs(series.runs.min()), abs(late[-1]), late.mean() - noise) > rounding:
        return None
    reason = f"f_star={f_star:.7g} is where this log ends, and every run converges to its own end"
    advice = "take f_star from a much longer run, or log distance2"
    return Finding(Verdict.UNDECIDED, reason, advice)


def _long_enough(series: Curve) -> bool:
    t = series.t
    return bool(len(t) >= MIN_POINTS and t[-1] >= max(MIN_STEPS, MIN_SPAN * t[0]))


def _last_tenth(series: Curve) -> Floats:
    """Return the last tenth of a curve's values, but at least three."""
    return series.mean[-max(len(series.t) // 10, 3) :]


def _vanishes(series: Curve) -> bool:
    """Whether a curve ends at zero up to rounding, and not merely up to noise."""
    late: float = np.abs(_last_tenth(series)).max()
    return series.min_is_zero and late <= max(series.resolution, VANISHED_RATIO * series.mean.max())


def _find_fault(evidence: Evidence, log: Log, series: Curve) -> Finding | None:
    """Find a run that explodes or stops, which the mean over runs or a loose bound could hide."""
    f_star = evidence.bound.values.get("f_star")
    undecided = None
    for column in dict.fromkeys((series.column, "loss")):
        for run in log.columns.get(column, ()):
            if (blowup := find_blowup(column, run)) and not evidence.within_floor(series.mean[-1]):
                return blowup
            if evidence.fit and (freeze := symptoms.find_freeze(column, run, f_star)):
                if freeze.verdict is Verdict.FAILS:
                    return freeze
                undecided = freeze

    # A schedule can stop a run too.
    if evidence.fit and (cause := vanished_step_size(log)):
        if _vanishes(series):
            return undecided
        high = measure_trend(series).end > GOAL_RATIO**2 * series.mean[0]
        if series.min_is_zero and high and not evidence.fit.converged:
            return Finding(Verdict.FAILS, f"stalled: {cause}", "a slower decay would go further")
        return Finding(Verdict.UNDECIDED, f"training has stopped: {cause}", "decay more slowly")
    return undecided


def _judge(evidence: Evidence, log: Log, series: Curve, loss: Curve | None) -> Finding:
    """Judge the shape of the curve, then weigh that finding against the bound."""
    if violation := _find_violation(evidence, log, series):
        return violation
    if evidence.fit is None:
        return _too_short(series)
    # Without convexity the gradient may grow while training proceeds; the loss shows progress.
    if not (evidence.conversion.target.startswith("grad") and loss and _long_enough(loss)):
        loss = None
    symptom = _judge_trend(evidence, loss or series)
    finding = symptom or _judge_rate(evidence, evidence.fit, series, loss_falls=bool(loss))
    if loss and finding.verdict is Verdict.HOLDS:
        finding = _find_shortfall(evidence, log, series) or finding
    if loss and symptom and symptom.verdict is Verdict.FAILS and measure_trend(loss).rise:
        return symptom
    return _weigh_against_bound(evidence, series, finding, progresses=symptom is None)


def _find_violation(evidence: Evidence, log: Log, series: Curve) -> Finding | None:
    """Fail a curve that is significantly above the bound."""
    comparison = evidence.comparison
    if not comparison or comparison.status != "violated":
        return None
    reason = f"the bound is violated: {comparison.low:.4g} against {comparison.bound:.4g}"
    advice = "this assumes that the constants and the step size are those of the whole run"
    if series.column == "grad_norm2" and "grad_variance" not in log.columns:
        advice += ", and that grad_norm2 is of the full gradient, not of a minibatch"
    return Finding(Verdict.FAILS, reason, advice)


def _too_short(series: Curve) -> Finding:
    reason = f"the curve is too short: {len(series.t)} points, up to step {series.t[-1]:.0f}"
    steps = max(MIN_STEPS, MIN_SPAN * series.t[0])
    advice = f"log at least {MIN_POINTS} points, up to step {steps:.0f} or more"
    return Finding(Verdict.UNDECIDED, reason, advice)


def _find_shortfall(evidence: Evidence, log: Log, series: Curve) -> Finding | None:
    """Find a loss that falls by less than its gradients imply."""
    step_size = evidence.bound.values.get("gam")
    if _vanishes(series) or not (shortfall := symptoms.descent_shortfall(log, step_size)):
        return None
    reason = f"{shortfall}, as at a noise floor, in a stall, or with minibatch gradients"
    advice = evidence.advice("log the gradient with log=FILE, or compare with --baseline")
    return Finding(Verdict.UNDECIDED, reason, advice)


def _weigh_against_bound(
    evidence: Evidence, series: Curve, finding: Finding, progresses: bool
) -> Finding:
    """Revise the `finding` on the curve's shape by what the bound and its floor allow."""
    comparison = evidence.comparison
    fails = finding.verdict is Verdict.FAILS
    if comparison and comparison.status == "exceeded" and not fails:
        reason = "the curve is above the bound, but by an amount that chance could explain"
        return Finding(Verdict.UNDECIDED, reason, f"log {max(5, 4 * len(series.runs))} seeds")
    within_floor = evidence.within_floor(float(series.mean[len(series.t) // 2 :].mean()))
    if comparison and comparison.status == "met":
        if progresses or within_floor or not measure_trend(series).rise:
            agrees = not fails or (within_floor and progresses)
            return _judge_met_bound(evidence, series, finding, comparison.bound, agrees)
    if within_floor and fails:
        reason = "the run is within the permitted noise floor, but shows too little descent to it"
        return Finding(Verdict.UNDECIDED, reason, "start farther from the optimum, or reduce gam")
    return finding


def _judge_met_bound(
    evidence: Evidence, series: Curve, finding: Finding, limit: float, agrees: bool
) -> Finding:
    """Pass a curve below `limit`, if that demands progress and the curve's shape `agrees`."""
    bound = evidence.bound
    upper = factor_value(evidence.conversion.upper, bound.values) or 1
    ratio = limit / max(upper * float(series.mean[0]), series.resolution)
    if (ratio <= GOAL_RATIO and agrees) or (ratio < 1 and finding.verdict is Verdict.HOLDS):
        return Finding(Verdict.HOLDS, "the curve meets the bound")

    # The bound is too loose. Advise the length at which it would demand more, if there is one.
    reason = f"the bound is {ratio:.2g} times the initial value, so a frozen run meets it too"
    if finding.verdict is Verdict.FAILS:
        reason = f"{finding.reason}; the bound still allows this"
    advice = "reduce gam, start farther from the optimum, or compare with --baseline"
    goal = min(measure_trend(series).end / 2, GOAL_RATIO * float(series.mean[0])) * upper
    crossing = bound.min_steps(lambda steps: bound(T=steps) <= goal) or 0
    if crossing > series.t[-1]:
        advice = f"run {crossing:,} steps, where the bound demands more than the present level"
    return Finding(Verdict.UNDECIDED, reason, advice)


def _judge_trend(evidence: Evidence, curve: Curve) -> Finding | None:
    """Return a finding unless the curve makes clear progress."""
    trend = measure_trend(curve)
    may_rise = curve.column.startswith("grad") and evidence.conversion.target.startswith("grad")
    fall = trend.fall / max(abs(trend.end + trend.fall), abs(trend.end), curve.resolution)
    if curve.min_is_zero and np.abs(curve.mean).max() <= curve.resolution:
        reason = f"{_name(curve)} is 0 throughout"
        return Finding(Verdict.UNDECIDED, reason, "start away from the optimum")

    is_past_peak = fall > MIN_PROGRESS and trend.end < MAX_RISE_AFTER_PEAK * trend.start
    if trend.above_start and not (may_rise and is_past_peak):
        return _judge_rise(evidence, curve, trend, may_rise)
    rebound = _find_rebound(evidence, curve, trend, may_rise)
    return rebound or _find_stall(evidence, curve, trend, fall)


def _name(curve: Curve) -> str:
    return "loss - f*" if curve.column == "loss" and curve.min_is_zero else curve.column


def _judge_rise(evidence: Evidence, curve: Curve, trend: Trend, may_rise: bool) -> Finding:
    """Fail a curve that ends above its start, unless nonconvexity or a noise floor explains it."""
    reason = f"{_name(curve)} rises from {trend.start:.4g} to {trend.end:.4g}"
    fluctuates = trend.noise > FLUCTUATING_NOISE * abs(trend.end) and not trend.growing
    steady = evidence.fit and evidence.fit.steady
    max_rise = MAX_ONGOING_RISE if trend.growing else MAX_FINISHED_RISE
    if may_rise and trend.end < max_rise * trend.start and not steady:
        if fluctuates or not (evidence.fit and evidence.fit.plateau):
            reason += ", as it may while a non-convex loss falls"
            return Finding(Verdict.UNDECIDED, reason, evidence.advice("log the loss too"))

    starts_at_zero = abs(trend.start) <= curve.resolution
    from_optimum = (curve.column != "loss" and not may_rise) or starts_at_zero
    if evidence.bound.floor != 0 and fluctuates and from_optimum and not trend.rise:
        reason += " and stays there, which may be a noise floor"
        return Finding(Verdict.UNDECIDED, reason, evidence.advice("reduce the step size"))
    return Finding(Verdict.FAILS, f"diverging: {reason}")


def _find_rebound(evidence: Evidence, curve: Curve, trend: Trend, may_rise: bool) -> Finding | None:
    """Find a curve that falls and then rises again."""
    if trend.rise > STALL_FRACTION * abs(trend.end):
        reason = f"{_name(curve)} falls to {trend.lowest:.4g}, then rises to {trend.end:.4g}"
        if not may_rise and trend.rise > DIVERGING_REBOUND * (trend.start - trend.lowest):
            return Finding(Verdict.FAILS, f"diverging: {reason}")
        if trend.end > SUSPECT_REBOUND * trend.lowest > 0:
            return Finding(Verdict.UNDECIDED, reason, evidence.advice())
    return None


def _find_stall(evidence: Evidence, curve: Curve, trend: Trend, fall: float) -> Finding | None:
    """Find a curve whose relative `fall` is less than MIN_PROGRESS."""
    if fall >= MIN_PROGRESS:
        return None
    name = _name(curve)
    floor_possible = evidence.bound.floor != 0
    if fall >= STALL_FRACTION or (fall and not curve.min_is_zero and _levels_off(curve)):
        return Finding(Verdict.UNDECIDED, f"{name} falls by only {fall:.1%}", evidence.advice())

    # The curve is level. That fails, unless a late start of the log or noise may hide a fall.
    reason = f"{name} stays at {trend.end:.4g}"
    if curve.t[0] > 1 and not fall and (floor_possible or not curve.min_is_zero):
        reason += f", but may have fallen before step {curve.t[0]:.0f}"
        return Finding(Verdict.UNDECIDED, reason, evidence.advice("log from step 0"))
    if trend.too_noisy or (curve.column != "loss" and trend.noise > MASKING_NOISE * abs(trend.end)):
        reason += ", with noise that could hide a trend"
        return Finding(Verdict.UNDECIDED, reason, evidence.advice("log the full-batch loss"))
    advice = "if the run starts at its noise floor, " + evidence.advice("start farther away")
    return Finding(Verdict.FAILS, f"stalled: {reason}", advice if floor_possible else "")


def _levels_off(series: Curve) -> bool:
    """Whether the last third adds less than a tenth of the decrease."""
    _, middle, last = (part.mean() for part in np.array_split(series.mean, 3))
    return bool(middle - last < 0.1 * (series.mean[0] - last))


def _reaches_rate(exponent: Exponent | None, predicted: float) -> bool:
    if exponent is None:
        return False
    consistent = exponent.low <= predicted and exponent.high <= predicted / 2
    return consistent or (exponent.value <= predicted + EXPONENT_TOLERANCE and exponent.high < 0)


def _judge_rate(evidence: Evidence, fitted: Fit, series: Curve, loss_falls: bool) -> Finding:
    """Judge floor and exponent. `loss_falls` is set only for theorems on the gradient."""
    trend = measure_trend(series)
    if series.min_is_zero and evidence.conversion.lower is not None:  # else it cannot fail
        if high_floor := _find_high_floor(evidence, fitted, trend):
            return high_floor
        if not loss_falls and (slow := _find_slow_rate(evidence, fitted, series)):
            return slow
    return _find_other_quantity(evidence, series) or _judge_descent(evidence, fitted, series, trend)


def _predicted_rate(bound: Bound) -> tuple[float, str]:
    """Return the exponent to reach, and its description."""
    if bound.exponent == -math.inf:
        return GEOMETRIC_EXPONENT, "geometric decay"
    return bound.exponent, f"{bound.exponent:g}"


def _find_high_floor(evidence: Evidence, fitted: Fit, trend: Trend) -> Finding | None:
    """Fail a curve that levels off above the floor that the theorem permits."""
    bound = evidence.bound
    floor = fitted.floor
    decade = fitted.raw
    predicted, _ = _predicted_rate(bound)

    # It must be flat. Where no floor is permitted, being close to a fitted one is enough.
    is_near_floor = floor and floor.low > NEAR_FLOOR * trend.end
    has_precise_slope = decade and decade.high - decade.low < MAX_SLOPE_INTERVAL
    flat = fitted.plateau or (is_near_floor and has_precise_slope and not bound.floor)
    if not flat or bound.floor is None:
        return None

    # Its level must be comparable with the permitted floor, and above it.
    has_factor = bound.floor == 0 or factor_value(evidence.conversion.lower, bound.values)
    persists = bound.floor or (decade and decade.low > predicted / 2)
    if not (has_factor and persists) or evidence.within_floor(floor.low if floor else trend.lowest):
        return None

    permits = f"a floor of {bound.floor:.4g}" if bound.floor else "no floor"
    reason = f"the curve levels off at {trend.end:.4g}, but the theorem permits {permits}"
    return Finding(Verdict.FAILS, reason, f"{SLOW_CAVEAT}: {evidence.advice()}")


def _find_slow_rate(evidence: Evidence, fitted: Fit, series: Curve) -> Finding | None:
    """Fail a curve whose slope is steady for two decades, and flatter than predicted."""
    two_decades = fitted.overall
    if not (fitted.steady and two_decades) or fitted.floor:
        return None
    predicted, rate = _predicted_rate(evidence.bound)
    # Where a floor is allowed, correct runs are slow while they approach it, but their slope
    # changes. The logistic loss on separable data is the exception, at about t^-0.2.
    limit = -EXPONENT_TOLERANCE if series.column == "loss" and predicted > -1 else predicted
    unexplained = evidence.bound.floor == 0 or (fitted.power_law and two_decades.low > limit)
    if unexplained and two_decades.low > predicted + 1.5 * EXPONENT_TOLERANCE:
        reason = f"the exponent stays at {two_decades.value:.2f} for two decades, against {rate}"
        return Finding(Verdict.FAILS, f"too slow: {reason}", f"{SLOW_CAVEAT}: {evidence.advice()}")
    return None


def _find_other_quantity(evidence: Evidence, series: Curve) -> Finding | None:
    """Find that the fall of the logged quantity says nothing about that of the theorem."""
    conversion = evidence.conversion
    to_log = "grad_norm2 with log=FILE" if conversion.target == "grad_norm2" else conversion.target
    if not series.min_is_zero:
        reason = f"the loss falls, but the theorem bounds {evidence.bound.theorem.measure_text}"
        log = "" if conversion.target == "loss" else f"log {to_log}, "
        return Finding(Verdict.UNDECIDED, reason, f"{log}add --set f_star=..., or use --baseline")
    if conversion.upper is None:
        reason = f"{conversion.column} falls, but that does not bound {conversion.target}"
        return Finding(Verdict.UNDECIDED, reason, f"log {to_log}, or add --set mu=...")
    return None


def _keeps_rate(bound: Bound, fitted: Fit, series: Curve) -> bool:
    """Whether an exponent that lasts into the second half reaches the predicted one."""
    # The running mean that some theorems bound is no evidence: it falls like 1/T after any stall.
    exponents = [fitted.raw, None if fitted.floor or bound.floor != 0 else fitted.overall]
    if fitted.raw and fitted.tail and fitted.tail.high < fitted.raw.value:  # it is still steepening
        exponents.append(fitted.tail)
    predicted, _ = _predicted_rate(bound)
    recent = (x for x in exponents if x and x.last > series.t[-1] / 2)
    return any(_reaches_rate(exponent, predicted) for exponent in recent)


def _judge_descent(evidence: Evidence, fitted: Fit, series: Curve, trend: Trend) -> Finding:
    """Pass a curve that reaches zero or keeps the predicted rate; leave any other undecided."""
    error = END_SIGMAS * trend.noise / math.sqrt(len(series.t) // 10)
    fell = trend.end + error <= GOAL_RATIO * series.mean.max()
    if _vanishes(series) or (fitted.converged and fell and series.column == "loss"):
        return Finding(Verdict.HOLDS, "the curve falls to zero, within its noise and rounding")

    levels_off = fitted.plateau or (fitted.floor and evidence.bound.floor != 0)
    if fell and not levels_off and _keeps_rate(evidence.bound, fitted, series):
        return Finding(Verdict.HOLDS, "the curve falls at least as fast as predicted")
    if levels_off:
        reason = f"the curve levels off near {trend.end:.4g}, at a noise floor or by a fault"
        return Finding(Verdict.UNDECIDED, reason, evidence.advice("compare with --baseline"))

    _, rate = _predicted_rate(evidence.bound)
    reason = f"the exponent has neither reached {rate} nor settled"
    if fitted.converged:
        reason = f"{series.column} falls below its own noise, which hides any floor"
    elif not fell and trend.end <= GOAL_RATIO * series.mean.max():
        reason = (
            f"{series.column} ends below a tenth of its largest value, but there are too few late "
            "points to tell that from noise"
        )
        return Finding(Verdict.UNDECIDED, reason, evidence.advice("log more often, at even steps"))
    elif not fell:
        reason = f"{series.column} has not clearly fallen to a tenth of its largest value"
    return Finding(Verdict.UNDECIDED, reason, evidence.advice("run 10 times longer with 5 seeds"))
