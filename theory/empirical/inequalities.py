"""Per-step inequalities and measures shared by several theorem families.

A stage is one inequality left <= right of a proof, tested on recorded runs. `measured` holds their
statistics for S seeds and T steps, and `values` the claimed constants by name. v is the mean model
less any pending updates, y_i the point at which worker i takes its gradient g_i, and m the mean of
the exact gradients there.

It is a function (measured, values) -> (left, right); left is (S,), one number per seed, right
is (S,) or a number. Averages run over t = 0 .. T-1.

The descent stage of every nonconvex theorem is the master lemma. With A, B, Q the averages of
|grad f(v)|^2, |m|^2 and |grad f(v) - m|^2:
    A + (1 - gam L) B <= 2 (f(v_0) - f(v_T)) / (gam T) + gam L sigma2 / n + Q

The other theorems sum their one-step inequality in e_t = |v_t - x*|^2 with weights 1 / gam_t^2, so
that all steps contribute equally and the right side is the variance sigma2 / n.

The fields of `measured`:

gradient, mean_gradient, deviation  the three squared norms behind A, B and Q
noise                               |mean g - m|^2
drift                               |sum over t of a worker's noise|^2 / T
spread                              mean_i |y_i - v|^2; its average is the perturbation P
loss, error                         f(v) - f* and |v - x*|^2

Notation  gam: step size; sigma2: gradient variance; C0: initial consensus distance
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import TypeAlias

import numpy as np

from theory import catalogue
from theory.empirical.measured import Measured, Trajectory
from theory.testbed import Floats

__all__ = ["Entry", "Sides", "Values", "average", "constant", "disagreement", "entry", "gap"]
__all__ += ["gradient", "gradient_at_x", "gradients", "grows", "heard", "last", "master"]
__all__ += ["noise", "quiet", "relative", "smoothness", "unbiased"]

Values: TypeAlias = Mapping[str, float]
Sides: TypeAlias = Callable[[Measured, Values], tuple[Floats, Floats | float]]


def gradients(run: Trajectory, values: Values) -> Floats:
    """Return the mean gradient of every step, (S, T, d)."""
    mean: Floats = run.g.mean(axis=2)
    return mean


def heard(run: Trajectory, values: Values) -> Floats:
    """Return the mean decompressed gradient of every step, (S, T, d).

    Raises
    ------
    ValueError
        If it was not recorded.
    """
    if run.said is None:  # said: the decompressed gradients
        raise ValueError("this theorem needs the decompressed messages, which were not recorded")
    mean: Floats = run.said.mean(axis=2)
    return mean


@dataclass(frozen=True)
class Entry:
    """How a theorem is checked: its stages, its left side, and its step sizes."""

    stages: Mapping[str, Sides]
    left: Callable[[Measured], Floats]
    steps: Callable[[Values], Floats]
    at: Callable[[Values], Values] = dict  # the values at which the theorem is evaluated
    moves: Callable[[Trajectory, Values], Floats] = gradients  # -(v_{t+1} - v_t) / step, (S, T, d)


def constant(values: Values) -> Floats:
    """Return the step sizes (T,), all gam."""
    return np.full(int(values["T"]), values["gam"])


def average(per_step: Floats) -> Floats:
    """Average (S, T) over the steps of each seed."""
    mean: Floats = per_step.mean(axis=1)
    return mean


def unbiased(measured: Measured, values: Values) -> tuple[Floats, float]:
    """The noise is uncorrelated across steps."""
    return measured.drift, values["sigma2"]


def noise(measured: Measured, values: Values) -> tuple[Floats, float]:
    """Averaging over n workers divides the variance by n."""
    return average(measured.noise), values["sigma2"] / values["n"]


def quiet(measured: Measured, values: Values) -> tuple[Floats, float]:
    """There is no noise."""
    return average(measured.noise), 0.0


def smoothness(measured: Measured, values: Values) -> tuple[Floats, Floats]:
    """The mean gradient differs from that at v by at most L sqrt(P)."""
    return average(measured.deviation), values["L"] ** 2 * average(measured.spread)


def master(measured: Measured, values: Values) -> tuple[Floats, Floats]:
    """The descent lemma, summed over t."""
    eta, L = values["gam"], values["L"]
    left = average(measured.gradient) + (1 - eta * L) * average(measured.mean_gradient)
    decrease = measured.loss[:, 0] - measured.loss[:, -1]
    noise_term = eta * L * values["sigma2"] / values["n"]
    right = 2 * decrease / (eta * values["T"]) + noise_term + average(measured.deviation)
    return left, right


def lemma(theorem: str) -> Sides:
    """Return the stage that compares P with the theorem's perturbation bound (0 if it has none)."""

    def sides(measured: Measured, values: Values) -> tuple[Floats, float]:
        return average(measured.spread), catalogue.THEOREMS[theorem].perturbation_at(**values)

    return sides


def entry(
    theorem: str,
    descent: Sides,
    left: Callable[[Measured], Floats],
    perturbation: Sides | None = None,
    steps: Callable[[Values], Floats] = constant,
) -> Entry:
    """Return an entry with the standard stages and the given descent and perturbation stages."""
    stages = {
        "noise": noise,
        "unbiased": unbiased,
        "descent": descent,
        "smoothness": smoothness,
        "perturbation": perturbation or lemma(theorem),
    }
    return Entry(stages, left, steps)


def gradient(measured: Measured) -> Floats:
    """Return the average of |grad f(v)|^2, (S,)."""
    return average(measured.gradient)


def gradient_at_x(measured: Measured) -> Floats:
    """Return the average of |grad f(x)|^2, (S,): all y_i = x, so m = grad f(x)."""
    return average(measured.mean_gradient)


def gap(measured: Measured) -> Floats:
    """Return the average of f(v) - f*, (S,)."""
    return average(measured.loss[:, :-1])


def last(measured: Measured) -> Floats:
    """Return |v_T - x*|^2, (S,)."""
    return measured.error[:, -1]


def grows(squares: Floats) -> Floats:
    """Return the per-step growth factor of sqrt(`squares`) (S, T), from the last two quarters."""
    quarter = squares.shape[1] // 4
    last = squares[:, -quarter:].max(axis=1)
    before = squares[:, -2 * quarter : -quarter].max(axis=1)
    grown = np.divide(last, before, out=np.zeros_like(last), where=before > 0)
    factor: Floats = grown ** (1 / (2 * quarter))
    return factor


def disagreement(measured: Measured) -> Floats:
    """Return the final |X - J X|_F relative to its initial value; rounding error counts as 0."""
    start, last = np.sqrt(measured.spread[:, 0]), np.sqrt(measured.spread[:, -1])
    remaining = np.where(last > measured.tolerance * start, last, 0.0)
    return np.divide(remaining, start, out=np.zeros_like(remaining), where=start > 0)


def relative(values: Values) -> Values:
    """Return values that evaluate the bound at the last recorded step, with C0 = 1."""
    return {**values, "T": values["T"] - 1, "C0": 1.0}
