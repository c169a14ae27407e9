"""Plan the runs of each scaling law, and judge what they measure; rank 0."""

from collections.abc import Iterator, Sequence
from functools import cache
from math import ceil, nan
from typing import Any

import numpy as np

from bench.commands.run.curves.adapters import objective_of
from bench.commands.run.curves.law_runs import LawRun
from bench.commands.run.curves.tables import ProblemTable
from bench.output.schema import LawRecord
from bench.output.series import Plot, line, mean_line
from mpiddl.arrays import Array
from theory import mixing
from theory.curves import laws
from theory.curves.algorithm import Algorithm
from theory.curves.laws import DELAY, DENSITY, LAWS, PERIOD, SPECTRAL_GAP, SPEEDUP, ScalingLaw
from theory.curves.prediction import default_step_size, unsupported_reason
from theory.empirical.statistics import COVERAGE, Estimate, mean, slope

EXPONENT_TOLERANCE, VALUE_TOLERANCE = 0.15, 0.2  # each beside the sampling error
MIN_RANKS = {SPEEDUP: 4, PERIOD: 2, SPECTRAL_GAP: 6, DELAY: 1, DENSITY: 2}
MAX_RING_WORKERS = 16  # a ring takes time n^2 to become stationary
SPEEDUP_STEP_FRACTION = 0.25  # of the table's step size: small enough for the quadratic model of f
STEP_SIZE_SCALE = 0.01  # gam L T for the step size gam: the leading order in gam is exact to 1 %


def plan_laws(table: ProblemTable) -> tuple[dict[str, list[LawRun]], dict[str, str]]:
    """Return the runs of each law, and for the laws that are left out the reason."""
    model: Any = table.objective()
    optimum, planned, left_out = table.problem().optimum, {}, {}
    if optimum is None or unsupported_reason(Algorithm(model.n, ()), model):
        return {}, dict.fromkeys(LAWS, "the data set is too large")
    for name, law in LAWS.items():
        if table.ranks < MIN_RANKS[law]:
            left_out[name] = f"needs {MIN_RANKS[law]} ranks"
            continue
        runs = [*_runs(law, table, optimum)]
        # Relative to what the curvature of f causes; below this there is only rounding error.
        scaled = [run.predicted / run.step_size**2 / model.global_smoothness for run in runs]
        if len(runs) < 2 or min(scaled) < 1e-12 * model.loss(model.x0[None])[0]:
            left_out[name] = "the data has too few features, or too little noise at the optimum"
        else:
            planned[name] = runs
    return planned, left_out


def _log_spaced(low: int, high: int, count: int) -> list[int]:
    return sorted({round(size) for size in np.geomspace(low, high, count)})


def _runs(law: ScalingLaw, table: ProblemTable, optimum: Array) -> Iterator[LawRun]:
    model_of = cache(lambda workers: objective_of(table.new_problem(workers)))
    ranks, d = table.ranks, optimum.size

    def run(
        variant: str, workers: int, steps: int, models: int, burn_in: int | None, **values: Any
    ) -> LawRun:
        model: Any = model_of(workers)
        gam = STEP_SIZE_SCALE / (steps * (model.smoothness + model.row_smoothness / model.batch))
        if burn_in is None:
            gam = SPEEDUP_STEP_FRACTION * default_step_size(model, optimum)
        values |= laws.constants(law, model, optimum, values.get("w"))
        x, predicted = law.at(gam=gam, T=steps, **values)
        return LawRun(variant, workers, steps, models, gam, burn_in, optimum, x, predicted)

    tree, ring = "allreduce:tree / identity / whole", "bsp / gossip:ring / identity / whole"
    if law is SPEEDUP:
        for n in _log_spaced(2, ranks, 5):
            yield run(f"bsp / {tree}", n, steps=64, models=512, burn_in=None)
    elif law is PERIOD:
        for period in (4, 8, 16, 32):
            steps, models = max(16, 2 * period), max(32, 512 // ranks)
            yield run(f"local:{period} / {tree}", ranks, steps, models, burn_in=0, H=period)
    elif law is SPECTRAL_GAP:
        for n in _log_spaced(4, min(ranks, MAX_RING_WORKERS), 4):
            w = mixing.mixing_matrix("ring", n)
            burn_in = ceil(5 / (1 - mixing.measured_lam(w)))
            yield run(ring, n, burn_in + 48, models=128, burn_in=burn_in, w=w)
    elif law is DELAY:
        for tau in (1, 2, 4, 8):
            steps = 4 + 6 * tau
            yield run(f"ssp:{tau} / {tree}", ranks, steps, models=256, burn_in=tau, tau=tau)
    else:
        for nnz in sorted({ceil(d / 2**k) for k in range(2, 6)} - {d}, reverse=True):
            variant = f"bsp / allreduce / ef+topk:{(nnz - 0.5) / d!r} / layerwise"
            yield run(variant, workers=2, steps=192, models=8, burn_in=96, delta=nnz / d)


@np.errstate(all="ignore")
def judge_law(
    table: ProblemTable, name: str, runs: Sequence[LawRun], samples: Sequence[Array]
) -> LawRecord:
    """Compare the exponent and the values that `runs` measured with those of the law."""
    # P is proportional to gam^2, which differs between the runs.
    unit = np.array([1 if run.burn_in is None else run.step_size**2 for run in runs])
    law, values = LAWS[name], np.transpose(samples) / unit
    x = np.array([run.variable_value for run in runs])
    formula = [run.predicted for run in runs] / unit
    exponent, fit = law.exponent(x, formula), Estimate(nan, nan, nan)
    ratios = [mean(column) for column in (values / formula).T]
    if np.isfinite(values).all() and (values.mean(axis=0) > 0).all():
        fit = slope(x, values, coverage=COVERAGE)
    verdict, reason = _verdict(law, exponent, fit, ratios)
    kind, label = ("bound", "bound") if law.is_upper_bound else ("theory", "law")
    lines = mean_line("MPI runs", x, values), line(label, x, formula, kind)
    quantity = law.quantity if runs[0].burn_in is None else f"{law.quantity} / gam^2"
    return LawRecord(
        name,
        verdict,
        exponent,
        fit.value,
        fit.low,
        fit.high,
        "<=" if law.is_upper_bound else "=",
        [ratio.value for ratio in ratios],
        reason,
        table.name,
        f"{law.quantity} {'<=' if law.is_upper_bound else '='} {law.value}",
        law.theorem,
        str(law.term),
        [Plot(name, str(law.variable), quantity, lines, log_x=True, log_y=True)],
    )


def _verdict(
    law: ScalingLaw, exponent: float, fit: Estimate, ratios: Sequence[Estimate]
) -> tuple[str, str]:
    def misses(estimate: Estimate, target: float, tolerance: float) -> bool:
        too_low = not law.is_upper_bound and estimate.high < target - tolerance
        return too_low or not estimate.low <= target + tolerance

    if np.isnan(fit.value):
        return "FAILS", f"{law.quantity} is zero or not finite"
    if misses(fit, exponent, EXPONENT_TOLERANCE):
        return "FAILS", f"the exponent is off by more than {EXPONENT_TOLERANCE}"
    if any(misses(ratio, 1, VALUE_TOLERANCE) for ratio in ratios):
        return "FAILS", f"a value is off by more than {VALUE_TOLERANCE:.0%}"
    half_width = max(ratio.high - ratio.value for ratio in ratios)
    if not law.is_upper_bound and half_width > VALUE_TOLERANCE:
        return "UNDECIDED", f"the runs vary too much to tell: a value is known to {half_width:.0%}"
    return "HOLDS", ""
