"""The constants of a task that hold at every point, and the bound for them.

They are computed in floats, and then enlarged by far more than their rounding errors.
"""

from fractions import Fraction
from math import inf, isfinite

import numpy as np

from mpiddl_extras.rules.analysis.quadratic import QuadraticTask
from mpiddl_extras.rules.analysis.task import Task
from mpiddl_extras.rules.checker.errors import NoProofError
from mpiddl_extras.rules.checker.facts import HETEROGENEITY, RADIUS, Assumptions, variance_name
from mpiddl_extras.rules.prover.search import NOT_FOUND, best_rate, least_bound, slower_rate
from mpiddl_extras.rules.prover.theorem import NumericBound, Question, round_down, round_up
from mpiddl_extras.rules.runtime.tracing import Rule
from theory.curves.algorithm import Array
from theory.curves.objective import MAX_CURVATURE

SAFETY = 1 + 1e-6
MAX_SQUARED_SLOPE = {"logistic": 1, "softmax": 2, "least_squares": inf}  # of one row's loss
# A variance that holds everywhere is large. Bounds that may grow with the loss start lower.
LOGISTIC_SLOPES = (0, 0.4, 1.25, 3, 8)  # times the mean of the rows' weights in the variance
OTHER_SLOPES = (0, 1.25, 4)  # times the least slope that has a finite offset
SPEEDS = (0.5, 0.75, 0.92)  # the shares of the best speed 1 - rate, at which bounds are sought
SPEED_RESOLUTION = 0.03
TINY = 1e-15  # keeps a probability off 0 and 1


def constants_of_data(task: Task) -> tuple[Assumptions, dict[str, float]]:
    """Return assumptions that the task meets, and the values of the bound's constants."""
    model = task.model
    if isinstance(task, QuadraticTask):
        convexity = float(task.spectrum.min())
        smoothness = float(task.spectrum.max())
        mean_smoothness = smoothness
        at_optimum = task.shift
        offsets = {0.0: task.variance * model.d}
    else:
        convexity = model.ridge
        smoothness = model.smoothness * SAFETY
        mean_smoothness = model.global_smoothness * SAFETY
        at_optimum = task.heterogeneity * model.local_gradients(task.optimum[None, None])[0]
        offsets = variance_bounds(task)
    if convexity <= 0:
        raise NoProofError("the losses are not known to be strongly convex, as with a ridge")

    # R² = |x0 - x*|², zeta² = mean_i |grad f_i(x*)|², and one sigma² for each slope.
    values = {
        RADIUS: ((model.x0 - task.optimum) ** 2).sum(),
        HETEROGENEITY: (at_optimum**2).sum() / model.n,
    }
    values |= {variance_name(index): offset for index, offset in enumerate(offsets.values())}

    # Rounding outwards enlarges the class, so the task stays in it.
    assumptions = Assumptions(
        L=Fraction(str(round_up(smoothness))),
        mu=Fraction(str(round_down(convexity))),
        mean_smoothness=Fraction(str(round_up(mean_smoothness))),
        slopes=tuple(Fraction(str(slope)) for slope in offsets),
    )
    return assumptions, {name: float(value) * SAFETY for name, value in values.items()}


def variance_bounds(task: Task) -> dict[float, float]:
    """Return {slope: offset} such that the mean variance is at most offset + slope D(y), for all y.

    A row adds at most c |phi'|² to the variance, and its Bregman divergence from the optimum to D.
    So the offset is the mean of the rows' largest c |phi'|² - slope * divergence.
    """
    model = task.model
    workers = [0] if model.replicated else range(model.n)
    rows = np.concatenate([model.shards[worker] for worker in workers]).astype(int)
    weights = np.repeat(model.weights[workers], [len(model.shards[each]) for each in workers])
    features = model.features[rows]
    c = np.maximum(weights * (features**2).sum(axis=1) / model.batch, TINY)
    outputs = features @ task.optimum.reshape(-1, model.outputs)
    residuals = np.linalg.norm(model.dphi(outputs, model.targets[rows]), axis=1)
    steepness = 2 * MAX_CURVATURE[model.kind] * c  # |phi' - phi'*|² c <= this * divergence

    bounds = {}
    is_logistic = model.kind == "logistic"
    for factor in LOGISTIC_SLOPES if is_logistic else OTHER_SLOPES:
        slope = round_up(factor * float(c.mean() if is_logistic else steepness.max()), 2)
        if slope == 0:
            largest = c * MAX_SQUARED_SLOPE[model.kind]
        elif is_logistic:
            largest = _logistic_offsets(c, residuals, slope)
        else:  # the maximum over s of c (residual + s)² - slope c s² / steepness
            largest = c * residuals**2 * slope / (slope - steepness)
        if isfinite(offset := float(largest.mean())):  # all rows weigh the same in f
            bounds[slope] = offset
    return bounds


def _logistic_offsets(c: Array, residuals: Array, slope: float) -> Array:
    """Return the maximum of c q² - slope KL(p | q) over q, where p is the residual.

    It is at a root of the derivative's numerator q³ - q² + (q - p) slope / 2c.
    """
    p = np.clip(residuals, TINY, 1 - TINY)[:, None]
    companion = np.zeros((len(c), 3, 3))
    companion[:, 0, 0] = companion[:, 1, 0] = companion[:, 2, 1] = 1
    companion[:, 0, 1] = -slope / (2 * c)
    companion[:, 0, 2] = slope / (2 * c) * p[:, 0]
    q = np.clip(np.hstack([p, np.linalg.eigvals(companion).real]), TINY, 1 - TINY)
    divergence = p * np.log(p / q) + (1 - p) * np.log((1 - p) / (1 - q))
    return (c[:, None] * q**2 - slope * divergence).max(axis=1)


def bound_on_data(
    rule: Rule, task: Task, step_size: float, rounds: int, useless_from: float = inf
) -> NumericBound:
    """Return the checked bound that is least after `rounds`, or raise NoProofError.

    Time is not spent on a bound that could not fall below `useless_from`.
    """
    assumptions, values = constants_of_data(task)
    question = Question(rule, task.model.n, assumptions)
    best = best_rate(question, step_size, resolution=1, speed_resolution=SPEED_RESOLUTION)
    if best is None:
        raise NoProofError(f"{NOT_FOUND} at step size {step_size:g}")

    bounds = []
    for speed in SPEEDS:
        rate = slower_rate(best.rate, speed)
        if rate**rounds * values[RADIUS] < useless_from:
            if claim := least_bound(question, step_size, rate, rate**rounds, values):
                bounds.append(NumericBound.of(question.check(claim), values))
    if not bounds:
        raise NoProofError(f"no useful bound was found at step size {step_size:g}")
    return min(bounds, key=lambda bound: bound.at(rounds))
