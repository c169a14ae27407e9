"""Plan the runs of each scaling law, and judge what they measure.

A law of `theory.curves.laws` is a formula for how an error depends on one variable, such as the
period H of local SGD. The bench tests it in three steps:

1. `plan_laws` chooses a few values of the variable, and for each a run and the formula's value.
2. `law_runs.run_law` trains these runs under MPI.
3. `judge_law` compares the measured values, and their exponent in the variable, with the formula's.

The law "linear speed-up" is about the final gap f - f*. The others are about the perturbation P,
the mean squared distance between the points where gradients are taken and the virtual iterate.
That is the model which would result if every gradient were applied at once and uncompressed.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache
from math import ceil, nan
from typing import cast

import numpy as np

from bench.laws.record import LawRecord
from bench.laws.runs import LawRun
from bench.output.series import Plot, line, mean_line
from bench.predictions.adapters import objective_of
from bench.predictions.tables import ProblemTable
from mpiddl.arrays import Array
from theory.common.statistics import COVERAGE, Estimate, mean, slope
from theory.communication import mixing
from theory.curves import laws
from theory.curves.algorithm import Algorithm
from theory.curves.laws import DELAY, DENSITY, LAWS, PERIOD, SPECTRAL_GAP, SPEEDUP, ScalingLaw
from theory.curves.objective import LinearModel
from theory.curves.prediction import default_step_size, unsupported_reason

# How far a measurement may be from the formula, beyond its sampling error.
EXPONENT_TOLERANCE = 0.15
VALUE_TOLERANCE = 0.2  # relative

MIN_RANKS = {SPEEDUP: 4, PERIOD: 2, SPECTRAL_GAP: 6, DELAY: 1, DENSITY: 2}
MAX_RING_WORKERS = 16  # a ring takes time n^2 to become stationary
SPEEDUP_STEP_FRACTION = 0.25  # of the table's step size: small enough for the quadratic model of f
STEP_SIZE_SCALE = 0.01  # gam L T for the step size gam: the leading order in gam is exact to 1 %
ROUNDING_ERROR = 1e-12  # relative to the initial loss


@dataclass(frozen=True)
class _Experiment:
    """The part of a `LawRun` that does not depend on the data.

    `symbols` holds the values that the variant gives to the symbols of the formula, such as H.
    """

    variant: str
    workers: int
    steps: int
    num_models: int
    burn_in: int = 0
    symbols: Mapping[str, float] = field(default_factory=dict)
    mixing_matrix: Array | None = None


def plan_laws(table: ProblemTable) -> tuple[dict[str, list[LawRun]], dict[str, str]]:
    """Return the runs of each law, and the reason for each law that is left out; both by name."""
    model = cast(LinearModel, table.objective())  # only linear problems have laws
    optimum = table.problem().optimum
    if optimum is None or unsupported_reason(Algorithm(model.n, ()), model):
        return {}, dict.fromkeys(LAWS, "the data set is too large")

    planned = {}
    left_out = {}
    for name, law in LAWS.items():
        if table.ranks < MIN_RANKS[law]:
            left_out[name] = f"needs {MIN_RANKS[law]} ranks"
            continue
        runs = list(_plan_runs(law, table, optimum))
        if _is_measurable(runs, model):
            planned[name] = runs
        else:
            left_out[name] = "the data has too few features, or too little noise at the optimum"
    return planned, left_out


def _experiments(law: ScalingLaw, ranks: int, model_size: int) -> Iterator[_Experiment]:
    """Yield one experiment for each value of the law's variable."""
    if law is SPEEDUP:
        for workers in _log_spaced(2, ranks, count=5):
            yield _Experiment(
                variant="bsp / allreduce:tree / identity / whole",
                workers=workers,
                steps=64,
                num_models=512,
            )

    elif law is PERIOD:
        for period in (4, 8, 16, 32):
            yield _Experiment(
                variant=f"local:{period} / allreduce:tree / identity / whole",
                workers=ranks,
                steps=max(16, 2 * period),
                num_models=max(32, 512 // ranks),
                symbols={"H": period},
            )

    elif law is SPECTRAL_GAP:
        for workers in _log_spaced(4, min(ranks, MAX_RING_WORKERS), count=4):
            ring = mixing.mixing_matrix("ring", workers)
            spectral_gap = 1 - mixing.measured_lam(ring)
            burn_in = ceil(5 / spectral_gap)  # five time constants of the mixing
            yield _Experiment(
                variant="bsp / gossip:ring / identity / whole",
                workers=workers,
                steps=burn_in + 48,
                num_models=128,
                burn_in=burn_in,
                mixing_matrix=ring,
            )

    elif law is DELAY:
        for delay in (1, 2, 4, 8):
            yield _Experiment(
                variant=f"ssp:{delay} / allreduce:tree / identity / whole",
                workers=ranks,
                steps=4 + 6 * delay,
                num_models=256,
                burn_in=delay,  # until the pipeline is full
                symbols={"tau": delay},
            )

    else:  # DENSITY
        counts = {ceil(model_size / divisor) for divisor in (4, 8, 16, 32)}
        counts.discard(model_size)  # sending all entries is no compression
        for entries in sorted(counts, reverse=True):
            ratio = (entries - 0.5) / model_size  # top-k rounds this up to `entries`
            yield _Experiment(
                variant=f"bsp / allreduce / ef+topk:{ratio!r} / layerwise",
                workers=2,
                steps=192,
                num_models=8,
                burn_in=96,
                symbols={"delta": entries / model_size},
            )


def _log_spaced(low: int, high: int, count: int) -> list[int]:
    """Return at most `count` integers from `low` to `high`, evenly spaced on a log scale."""
    return sorted({round(size) for size in np.geomspace(low, high, count)})


def _plan_runs(law: ScalingLaw, table: ProblemTable, optimum: Array) -> Iterator[LawRun]:
    """Choose each experiment's step size, and evaluate the formula with the data's constants."""

    @cache
    def divided_among(workers: int) -> LinearModel:
        return cast(LinearModel, objective_of(table.new_problem(workers)))

    for experiment in _experiments(law, table.ranks, model_size=optimum.size):
        model = divided_among(experiment.workers)
        if law is SPEEDUP:
            step_size = SPEEDUP_STEP_FRACTION * default_step_size(model, optimum)
        else:
            batch_smoothness = model.smoothness + model.row_smoothness / model.batch
            step_size = STEP_SIZE_SCALE / (experiment.steps * batch_smoothness)
        constants = laws.constants(law, model, optimum, experiment.mixing_matrix)
        variable_value, predicted = law.at(
            gam=step_size, T=experiment.steps, **experiment.symbols, **constants
        )
        yield LawRun(
            variant=experiment.variant,
            workers=experiment.workers,
            steps=experiment.steps,
            num_models=experiment.num_models,
            step_size=step_size,
            burn_in=experiment.burn_in,
            x0=optimum,
            variable_value=variable_value,
            predicted=predicted,
            measures_gap=law is SPEEDUP,
        )


def _is_measurable(runs: Sequence[LawRun], model: LinearModel) -> bool:
    """Return whether there are two runs for a slope, and all predict more than rounding error."""
    if len(runs) < 2:
        return False
    # P / gam^2 is a squared gradient. Divided by the smoothness L, it has the unit of the loss.
    smallest = min(run.predicted / run.step_size**2 for run in runs) / model.global_smoothness
    initial_loss = model.loss(model.x0[None])[0]
    is_rounding_error = smallest < ROUNDING_ERROR * initial_loss
    return not is_rounding_error


@np.errstate(all="ignore")  # the runs of a faulty library may diverge
def judge_law(
    table: ProblemTable, name: str, runs: Sequence[LawRun], samples: Sequence[Array]
) -> LawRecord:
    """Compare the exponent and the values that `runs` measured with those of the law `name`.

    `samples` has an array for each run, with the value that each of its models measured.
    """
    law = LAWS[name]
    variable = np.array([run.variable_value for run in runs])
    predicted = np.array([run.predicted for run in runs])
    measured: Array = np.transpose(samples)  # (models, runs)
    axis_label = law.quantity
    if law is not SPEEDUP:
        # P is proportional to gam^2, which differs between the runs and would distort the slope.
        squared_step_sizes = np.array([run.step_size**2 for run in runs])
        predicted = predicted / squared_step_sizes
        measured = measured / squared_step_sizes
        axis_label += " / gam^2"

    predicted_exponent = law.exponent(variable, predicted)
    measured_exponent = Estimate(nan, nan, nan)
    if np.isfinite(measured).all() and (measured.mean(axis=0) > 0).all():  # it has a logarithm
        measured_exponent = slope(variable, measured, coverage=COVERAGE)
    ratios = [mean(run_ratios) for run_ratios in (measured / predicted).T]
    verdict, reason = _verdict(law, predicted_exponent, measured_exponent, ratios)

    if law.is_upper_bound:
        relation = "<="
        formula_line = line("bound", variable, predicted, kind="bound")
    else:
        relation = "="
        formula_line = line("law", variable, predicted, kind="theory")
    lines = (mean_line("MPI runs", variable, measured), formula_line)
    return LawRecord(
        law=name,
        verdict=verdict,
        predicted=predicted_exponent,
        measured=measured_exponent.value,
        low=measured_exponent.low,
        high=measured_exponent.high,
        relation=relation,
        ratios=[ratio.value for ratio in ratios],
        reason=reason,
        problem=table.name,
        formula=f"{law.quantity} {relation} {law.value}",
        theorem=law.theorem,
        term=str(law.term),
        series=[Plot(name, str(law.variable), axis_label, lines, log_x=True, log_y=True)],
    )


def _verdict(
    law: ScalingLaw,
    predicted_exponent: float,
    measured_exponent: Estimate,
    ratios: Sequence[Estimate],
) -> tuple[str, str]:
    """Return the verdict and its reason; `ratios` has each run's measured / predicted value."""
    if np.isnan(measured_exponent.value):
        return "FAILS", f"{law.quantity} is zero or not finite"
    if not _agrees(law, measured_exponent, predicted_exponent, EXPONENT_TOLERANCE):
        return "FAILS", f"the exponent is off by more than {EXPONENT_TOLERANCE}"
    if not all(_agrees(law, ratio, 1, VALUE_TOLERANCE) for ratio in ratios):
        return "FAILS", f"a value is off by more than {VALUE_TOLERANCE:.0%}"
    half_width = max(ratio.high - ratio.value for ratio in ratios)
    if not law.is_upper_bound and half_width > VALUE_TOLERANCE:
        return "UNDECIDED", f"the runs vary too much to tell: a value is known to {half_width:.0%}"
    return "HOLDS", ""


def _agrees(law: ScalingLaw, estimate: Estimate, target: float, tolerance: float) -> bool:
    """Return whether the interval of `estimate` comes within `tolerance` of `target`.

    An upper bound also agrees with anything below it. An interval of NaN agrees with nothing.
    """
    if not law.is_upper_bound and estimate.high < target - tolerance:
        return False
    return estimate.low <= target + tolerance
