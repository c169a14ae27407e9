"""Per-step inequalities and measures shared by several theorem families.

A `Check` evaluates one inequality left <= right of a proof, from the runs' statistics and the
claimed constants. It returns left, (S,), and right, (S,) or a number.
Averages run over t = 0 .. T-1. v, y_i, g_i and m are as in `theory.testbed.measured`.

The descent check of every nonconvex theorem is `summed_descent`. With A, B, Q the averages of
|grad f(v)|^2, |m|^2 and |grad f(v) - m|^2:
    A + (1 - gam L) B <= 2 (f(v_0) - f(v_T)) / (gam T) + gam L sigma2 / n + Q

The other theorems sum their one-step inequality in e_t = |v_t - x*|^2 with weights 1 / gam_t^2, so
that all steps contribute equally and the right side is the variance sigma2 / n.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace

import numpy as np

from theory import catalogue
from theory.common import choices
from theory.common.weighted_mean import weighted_mean
from theory.testbed import Floats, Oracle
from theory.testbed.measured import NO_MESSAGES, RunStats, Trajectory, measure

type Values = Mapping[str, float]
type Check = Callable[[RunStats, Values], tuple[Floats, Floats | float]]


def mean_gradients(run: Trajectory, values: Values) -> Floats:
    """Return the mean gradient of every step, (S, T, d)."""
    mean: Floats = run.gradients.mean(axis=2)
    return mean


def mean_decompressed(run: Trajectory, values: Values) -> Floats:
    """Return the mean decompressed gradient of every step, (S, T, d)."""
    if run.decompressed is None:
        raise ValueError(NO_MESSAGES)
    mean: Floats = run.decompressed.mean(axis=2)
    return mean


def constant_steps(values: Values) -> Floats:
    """Return the step sizes (T,), all gam."""
    return np.full(int(values["T"]), values["gam"])


@dataclass(frozen=True)
class TheoremChecks:
    """The checks of one theorem, and the quantity that it bounds.

    The theorem is evaluated at `bound_values`. `directions` gives (v_t - v_{t+1}) / step size.
    If `is_weighted`, `quantity` has a value for every step, and their weighted mean is bounded.
    """

    by_name: Mapping[str, Check]
    quantity: Callable[[RunStats], Floats]
    step_sizes: Callable[[Values], Floats] = constant_steps
    bound_values: Callable[[Values], Values] = dict
    directions: Callable[[Trajectory, Values], Floats] = mean_gradients
    statistics: Callable[[Trajectory, Floats, Oracle, float], RunStats] = measure
    is_weighted: bool = False

    def error(self, measured: RunStats, values: Values) -> Floats:
        """Return the left side of the bound, (S,)."""
        quantity = self.quantity(measured)
        return weighted_mean(quantity, values) if self.is_weighted else quantity

    def with_checks(self, **checks: Check) -> TheoremChecks:
        """Return a copy with `checks` added or replaced."""
        return replace(self, by_name={**self.by_name, **checks})


def time_average(per_step: Floats) -> Floats:
    """Average (S, T) over the steps of each seed."""
    mean: Floats = per_step.mean(axis=1)
    return mean


def mean_variance(values: Values) -> float:
    """Return sigma2 / n, the variance of the workers' mean gradient."""
    return values["sigma2"] / values["n"]


def uncorrelated_noise(measured: RunStats, values: Values) -> tuple[Floats, float]:
    """The noise is uncorrelated across steps."""
    return measured.summed_noise2, values["sigma2"]


def noise_variance(measured: RunStats, values: Values) -> tuple[Floats, float]:
    """Averaging over n workers divides the variance by n."""
    return time_average(measured.noise2), mean_variance(values)


def no_noise(measured: RunStats, values: Values) -> tuple[Floats, float]:
    """There is no noise."""
    return time_average(measured.noise2), 0.0


def bounded_second_moment(measured: RunStats, values: Values) -> tuple[Floats, float]:
    """The second moment of the stochastic gradients is at most G2."""
    return time_average(measured.second_moment), values["G2"]


def smoothness(measured: RunStats, values: Values) -> tuple[Floats, Floats]:
    """The mean gradient differs from that at v by at most L sqrt(P)."""
    bound = values["L"] ** 2 * time_average(measured.perturbation)
    return time_average(measured.gradient_error2), bound


def summed_descent(measured: RunStats, values: Values) -> tuple[Floats, Floats]:
    """The descent lemma, summed over t."""
    eta = values["gam"]
    L = values["L"]
    left = time_average(measured.gradient2) + (1 - eta * L) * time_average(measured.mean_gradient2)
    noise_term = eta * L * values["sigma2"] / values["n"]
    right = (
        2 * measured.decrease / (eta * values["T"])
        + noise_term
        + time_average(measured.gradient_error2)
    )
    return left, right


def perturbation_bound(theorem: str) -> Check:
    """Return the check that compares P with the theorem's perturbation bound (0 if it has none)."""

    def sides(measured: RunStats, values: Values) -> tuple[Floats, float]:
        if theorem not in catalogue.THEOREMS:  # only known once every module is imported
            raise catalogue.IncompleteModule(
                f"STEP_INEQUALITIES has checks for the unknown theorem {theorem!r}; "
                "give standard_checks the name of your theorem"
            )
        bound = catalogue.THEOREMS[theorem].perturbation_at(**values)
        return time_average(measured.perturbation), bound

    return sides


def average_gradient2(measured: RunStats) -> Floats:
    """Return the average of |grad f(v)|^2, (S,)."""
    return time_average(measured.gradient2)


def average_gradient2_at_x(measured: RunStats) -> Floats:
    """Return the average of |grad f(x)|^2, (S,): all y_i = x, so m = grad f(x)."""
    return time_average(measured.mean_gradient2)


def average_gap(measured: RunStats) -> Floats:
    """Return the average of f(v) - f*, (S,)."""
    return time_average(measured.loss[:, :-1])


def gaps(measured: RunStats) -> Floats:
    """Return f(v) - f* before each step, (S, T)."""
    return measured.loss[:, :-1]


def final_distance2(measured: RunStats) -> Floats:
    """Return |v_T - x*|^2, (S,)."""
    return measured.distance2[:, -1]


def growth_factor(squares: Floats) -> Floats:
    """Return the per-step growth factor of sqrt(`squares`) (S, T), from the last two quarters."""
    quarter = squares.shape[1] // 4
    last = squares[:, -quarter:].max(axis=1)
    before = squares[:, -2 * quarter : -quarter].max(axis=1)
    growth = np.divide(last, before, out=np.zeros_like(last), where=before > 0)
    factor: Floats = growth ** (1 / (2 * quarter))
    return factor


def relative_consensus_distance(measured: RunStats) -> Floats:
    """Return the final |X - J X|_F relative to its initial value; rounding error counts as 0."""
    start = np.sqrt(measured.perturbation[:, 0])
    last = np.sqrt(measured.perturbation[:, -1])
    remaining = np.where(last > measured.tolerance * start, last, 0.0)
    return np.divide(remaining, start, out=np.zeros_like(remaining), where=start > 0)


def unit_distance_values(values: Values) -> Values:
    """Return values that evaluate the bound at the last recorded step, from distance 1."""
    return {**values, "T": values["T"] - 1, choices.INITIAL_SPREAD: 1.0}


def standard_checks(
    theorem: str,
    descent: Check = summed_descent,
    quantity: Callable[[RunStats], Floats] = average_gradient2,
    perturbation: Check | None = None,
    step_sizes: Callable[[Values], Floats] = constant_steps,
) -> TheoremChecks:
    """Return the standard checks; the defaults are those of a nonconvex theorem."""
    checks = {
        "noise": noise_variance,
        "unbiased": uncorrelated_noise,
        "descent": descent,
        "smoothness": smoothness,
        "perturbation": perturbation or perturbation_bound(theorem),
    }
    return TheoremChecks(checks, quantity, step_sizes)
