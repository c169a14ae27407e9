"""From a logged column to the quantity that a theorem bounds.

With e = |x - x*|^2, smoothness gives |grad f|^2 <= 2 L (f - f*) <= L^2 e, and strong convexity
gives |grad f|^2 >= 2 mu (f - f*) >= mu^2 e.

The columns grad_norm2, grad_norm1 and distance2 are |grad f|^2, |grad f|_1 and e. The target is the
column that the theorem bounds directly.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass

import numpy as np
import sympy as sp

from mpiddl_extras.logs.bound import evaluate, symbol_names
from mpiddl_extras.logs.reading.reader import LoggedSeries
from theory.common.errors import InputError
from theory.statement import Assumption, Measure
from theory.symbols import L, d, mu
from theory.testbed import Floats
from theory.theorem import Theorem

ONE = sp.Integer(1)
TARGETS = {  # by Measure.quantity: the column, and whether the theorem averages it over time
    "GRADSQ": ("grad_norm2", True),
    "CLIPPED_GRAD": ("grad_norm2", True),
    "GRAD1": ("grad_norm1", True),
    "GAP": ("loss", True),
    "WEIGHTED_GAP": ("loss", False),  # see `Conversion.is_weighted`
    "LAST_GAP": ("loss", False),
    "DIST": ("distance2", False),
    "GROWTH": ("distance2", False),
    "CONSENSUS": ("consensus", False),
}
FACTORS = {  # target: {column: (lower, upper)}, in order of preference
    "grad_norm2": {"loss": (2 * mu, 2 * L), "distance2": (mu**2, L**2)},
    "loss": {"distance2": (mu / 2, L / 2), "grad_norm2": (1 / (2 * L), 1 / (2 * mu))},
    "distance2": {"loss": (2 / L, 2 / mu), "grad_norm2": (L**-2, mu**-2)},
    "grad_norm1": {"grad_norm2": (ONE, sp.sqrt(d)), "loss": (None, None)},
    "consensus": {},
}


@dataclass(frozen=True)
class Conversion:
    """lower * column^power <= target <= upper * column^power; None where no such factor exists.

    The theorem bounds the target's plain mean over the steps if `averaged`, and its mean with
    growing weights if `is_weighted`.
    """

    column: str
    target: str
    averaged: bool
    lower: sp.Expr | None
    upper: sp.Expr | None
    power: float = 1.0
    is_weighted: bool = False

    def __str__(self) -> str:
        column, target = (x.replace("loss", "(loss - f*)") for x in (self.column, self.target))
        column = column if self.power == 1 else f"sqrt({column})"
        below = "" if self.lower is None else f"{self.lower} * {column} <= "
        above = "" if self.upper is None else f" <= {self.upper} * {column}"
        return f"{below}{target}{above}" if below or above else f"none from {column} to {target}"


def factor_value(expression: sp.Expr | None, values: Mapping[str, float]) -> float | None:
    """Return the value of a conversion factor, if it exists and its constants are given."""
    if expression is None or symbol_names(expression) - set(values):
        return None
    return evaluate(expression, values)


def choose_conversion(
    theorem: Theorem, logged: Collection[str], given: Collection[str]
) -> Conversion:
    """Choose the most informative column. Giving mu declares that f is strongly convex."""
    target, averaged = TARGETS[theorem.measure.quantity]
    has_mu = "mu" in given or theorem.assumes & {Assumption.STRONGLY_CONVEX, Assumption.QUADRATIC}
    options = {target: (ONE, ONE), **FACTORS[target]}
    usable = [column for column in options if column in logged]
    if not usable:
        raise InputError(
            f"{theorem.name} bounds {theorem.measure_text}, which does not follow from "
            f"{', '.join(logged)}. Log {' or '.join(options)}, or choose another theorem"
        )

    # Take the first column, but with strong convexity put a loss without f_star last.
    avoids_loss = bool(has_mu) and "f_star" not in given
    column = min(usable, key=lambda name: avoids_loss and name == "loss")  # False sorts first

    # A factor that contains mu needs strong convexity.
    lower, upper = (None if x is None or (x.has(mu) and not has_mu) else x for x in options[column])
    if theorem.measure.quantity == "CLIPPED_GRAD":  # clipping makes the quantity smaller
        lower = None
    power = 0.5 if (target, column) == ("grad_norm1", "grad_norm2") else 1.0
    is_weighted = theorem.measure is Measure.WEIGHTED_GAP
    return Conversion(column, target, averaged, lower, upper, power, is_weighted)


@dataclass(frozen=True)
class Curve:
    """One column of S runs (S, m), at m common steps t that count from 1.

    f_star is subtracted from a loss. Values and differences below `resolution` may be rounding.
    """

    column: str
    t: Floats
    runs: Floats
    min_is_zero: bool  # at the optimum; not so for a loss without f_star
    resolution: float

    @property
    def mean(self) -> Floats:
        """The mean over runs, (m,)."""
        return np.asarray(self.runs.mean(axis=0))


def _last_digit(values: Floats) -> float:
    """Return the unit of the last decimal, if the values look rounded to 3 to 12 decimals."""
    for decimals in range(2, 13):
        if np.allclose(values, np.round(values, decimals), rtol=1e-15, atol=0):
            # Values with at most two decimals, such as 0.5, count as exact.
            return 10.0**-decimals if decimals > 2 else 0.0
    return 0.0


def curve(
    column: str, runs: Sequence[LoggedSeries], f_star: float | None, power: float = 1.0
) -> Curve:
    """Interpolate the runs at the steps of the sparsest one, in the range that all cover."""
    first = max(run.steps[0] for run in runs)
    last = min(run.steps[-1] for run in runs)
    steps = min((run.steps[(run.steps >= first) & (run.steps <= last)] for run in runs), key=len)
    if not len(steps):
        cause = f"the runs log {column} on disjoint ranges of steps"
        raise InputError(f"{cause}. Check them separately")
    values = np.array([np.interp(steps, run.steps, run.values) for run in runs])

    start = abs(float(values[:, 0].mean()))
    # Training is usually in float32: a loss has 6 reliable digits, a squared error 10 decades.
    # The last term keeps the resolution positive if the curve starts at 0.
    resolution = max(_last_digit(runs[0].values), 1e-10 * start, 1e-150)
    if column == "loss":
        resolution = max(resolution, 1e-6 * float(np.abs(values).min()))
        if f_star is not None:
            values = values - f_star
            resolution = max(resolution, min(_last_digit(np.array([f_star])), 0.01 * abs(f_star)))
    elif column in ("consensus", "grad_norm1"):
        resolution = max(resolution, 1e-6 * start)

    min_is_zero = column != "loss" or f_star is not None
    values = values if power == 1 else np.maximum(values, 0) ** power  # estimates may be negative
    return Curve(column, steps + (steps[0] == 0), values, min_is_zero, resolution**power)


def running_mean(t: Floats, values: Floats, interpolate: bool = True) -> Floats:
    """Return the mean of `values` (..., m) over all steps up to each of `t`, logged or not.

    Unlogged steps are interpolated linearly, or else take the next logged value, which does not
    overestimate a falling curve.
    """
    gaps = np.diff(t, prepend=0)
    sums = gaps * values
    if interpolate:
        sums[..., 1:] -= (gaps[1:] - 1) / 2 * np.diff(values)
    return np.asarray(np.cumsum(sums, axis=-1) / t)
