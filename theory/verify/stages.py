"""Checks of a recorded run against each inequality of its theorem's proof.

The final bound alone misses most bugs: local SGD that never averages still satisfies it with ratio
0.5. So each inequality is measured separately. This module checks `conditions`, `identity`, `reads`
and `bound`. A theorem chooses its other checks in `STEP_INEQUALITIES` of its catalogue module.

Notation (`theory.symbols` defines the constants, such as sigma2, G2, delta and omega):
    g_i, y_i: worker i's stochastic gradient, and the point at which it was computed
    v, eta:   the virtual iterate, which applies every gradient at once and in full; its step size
    m:        the mean exact gradient, (1/n) sum grad f_i(y_i)
    e:        the residual of error feedback

The checks, by their names in reports; a name in capitals is the constant for it in the code:

conditions    the theorem's conditions hold; otherwise all other checks are skipped
identity      UPDATE_CHECK: |v_{t+1} - v_t + eta (1/n) sum g_i| <= tolerance * largest |v|, at every
              step and seed; `TheoremChecks.directions` may put messages or signs in place of g_i
noise         avg |(1/n) sum g_i - m|^2 <= sigma2 / n
unbiased      (1/n) sum_i |sum_t (g_i - grad f_i(y_i))|^2 / T <= sigma2: uncorrelated noise
              (gd-convex requires zero noise; bsp-sc-sampling uses its variance bound at x)
descent       the proof's one-step inequality, summed over t (`catalogue.shared.inequalities`)
views         no update is in exactly one of y and v at more steps than claimed (ssp-regret)
reach         DISTANCE_CHECK: the iterates stay within the claimed distance of x* (ssp-regret)
reads         |y_t - x_{t - tau_t}| <= tolerance * largest |v|, if delays tau_t were recorded;
              x = v plus the mean residual
delays        maximum delay, mean delay and gradients in flight are at most the claimed values
smoothness    avg |grad f(v) - m|^2 <= L^2 P,  P = avg (1/n) sum |y_i - v|^2
second_moment avg (1/n) sum |g_i|^2 <= G2, if the theorem assumes it
contraction   avg |e_{t+1}|^2 <= (1 - delta) avg |gam g_t + e_t|^2, if residuals were recorded
compression   avg |mean compression error|^2 <= its bound in omega, if messages were recorded
faithful      COMPRESSION_BIAS_CHECK: compression errors accumulate like zero-mean noise
perturbation  P (or, larger, avg |e|^2) <= the theorem's lemma (all replicas equal: 0)
end           FIXED_POINT_CHECK: without noise, v reaches the predicted biased fixed point
bound         the theorem's own left side <= its bound

A check fails if the lower confidence limit of its ratio (Student's t over seeds) exceeds 1 by more
than the rounding tolerance; `theory.verify.error_rate` derives the level that the commands use.
Averages run over t = 0 .. T-1. The checks use only arrays, an oracle and the claimed constants, so
they apply to any implementation.
"""

import math
from collections.abc import Mapping

import numpy as np

from theory.catalogue import THEOREMS
from theory.common.statistics import COVERAGE, ratio
from theory.testbed import Floats, Oracle
from theory.testbed.measured import (
    TOLERANCE,
    UPDATE_CHECK,
    CheckResult,
    Trajectory,
    sq_norm,
)
from theory.verify.suite import STEP_INEQUALITIES


def evaluate(
    theorem: str,
    run: Trajectory,
    oracle: Oracle,
    values: Mapping[str, float],
    tolerance: float = TOLERANCE,
    coverage: float = COVERAGE,
) -> tuple[CheckResult, ...]:
    """Check every inequality of the theorem called `theorem` on recorded runs.

    `values` are the claimed constants by symbol name, and `tolerance` is relative, for rounding.
    `coverage` is that of the two-sided confidence intervals.
    Raises ValueError if shapes disagree with each other or with the claimed n and T.
    """
    _check_shapes(run, values)
    checks = STEP_INEQUALITIES[theorem]
    bound_values = checks.bound_values(values)
    failures = float(len(THEOREMS[theorem].violated_conditions(**bound_values)))
    conditions = CheckResult("conditions", failures, low=failures, high=failures, limit=0.0)
    if not conditions.ok:
        return (conditions,)

    # Each inequality left <= right is judged by the ratio of its sides' means over the seeds.
    step_sizes = checks.step_sizes(values)
    measured = checks.statistics(run, step_sizes, oracle, tolerance)
    sides = {name: check(measured, values) for name, check in checks.by_name.items()}
    sides["bound"] = checks.error(measured, values), THEOREMS[theorem].at(**bound_values)
    ratios = {name: ratio(left, right, coverage) for name, (left, right) in sides.items()}
    limit = 1 + math.sqrt(tolerance)  # allow for rounding when the bound is tight
    results = (
        CheckResult(name, estimate.value, estimate.low, estimate.high, limit)
        for name, estimate in ratios.items()
    )

    # v_{t+1} - v_t + step size * direction must vanish, up to rounding.
    updates = step_sizes[:, None] * checks.directions(run, values)
    update_error = np.diff(run.virtual_iterates, axis=1) + updates
    update = _check_zero(UPDATE_CHECK, update_error, run, tolerance)
    return conditions, update, *_check_reads(run, tolerance), *results


def _check_shapes(run: Trajectory, values: Mapping[str, float]) -> None:
    seeds, steps, n, d = shape = run.query_points.shape
    for name, array, expected in (
        ("gradients", run.gradients, shape),
        ("virtual_iterates", run.virtual_iterates, (seeds, steps + 1, d)),
        ("residuals", run.residuals, (seeds, steps + 1, n, d)),
        ("decompressed", run.decompressed, shape),
        ("delays", run.delays, (seeds, steps)),
    ):
        if array is not None and array.shape != expected:
            raise ValueError(f"query_points {shape} and {name} {array.shape} disagree")
    if (n, steps) != (values["n"], values["T"]):
        claimed = f"{values['n']}, {values['T']}"
        raise ValueError(f"the run has {n} workers, {steps} steps; claimed {claimed}")


def _check_reads(run: Trajectory, tolerance: float) -> tuple[CheckResult, ...]:
    """Check that each gradient was evaluated at the model that its recorded delay indicates."""
    if run.delays is None:
        return ()
    read_step = np.arange(run.delays.shape[1]) - run.delays
    v = run.virtual_iterates
    x = v if run.residuals is None else v + run.residuals.mean(axis=2)
    x_at_read = np.take_along_axis(x, read_step[:, :, None], axis=1)
    return (_check_zero("reads", run.query_points - x_at_read[:, :, None], run, tolerance),)


def _check_zero(name: str, errors: Floats, run: Trajectory, tolerance: float) -> CheckResult:
    """Check that the largest error is within `tolerance` of the largest |v|."""
    scale = float(np.sqrt(sq_norm(run.virtual_iterates).max())) or 1.0
    error = float(np.sqrt(sq_norm(errors).max())) / scale
    return CheckResult(name, error, low=error, high=error, limit=tolerance)
