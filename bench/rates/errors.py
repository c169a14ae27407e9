"""The error that a theorem bounds, computed from the models of one block of the packed problem.

On nonconvex and convex losses it is taken at the best step size. At a theorem's own step size, the
term of the initial error would give any algorithm the predicted exponents.
"""

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from bench.output.schema import NONCONVEX, STRONGLY_CONVEX
from bench.rates.packed_problem import START, Block
from mpiddl.arrays import Array
from theory.curves.hard_function import slopes

MAX_INTERPOLATED_GAIN = 0.15  # in the logarithm; beside an unstable step size, no parabola fits
# How far the squared distance may fall in a step, in factors of e, before the rest of a run is
# ignored. Over 1,024 steps, these are the limits at which rounding and underflow end a descent.
MAX_DESCENT_ON_DIFFERENT_DATA = 48 / 1024
MAX_DESCENT_ON_EQUAL_DATA = 600 / 1024
TINY = np.finfo(np.float64).tiny


class Error(NamedTuple):
    """The error after some number of steps, and the step size that gave it."""

    value: float
    step_size: float


@np.errstate(all="ignore")  # a wrong library may give any models
def errors_of(block: Block, models: Array, horizons: Sequence[int]) -> list[Error]:
    """Return the error at each horizon, as a mean over the `models` (steps, models, size)."""
    x = models.reshape(*models.shape[:2], len(block.step_sizes), block.samples)

    if block.losses == NONCONVEX:
        gradients = slopes(x)
        curves = _mean_product(gradients, gradients)
        return [at_best_step_size(block, curves[:T].mean(axis=0)) for T in horizons]

    if block.losses != STRONGLY_CONVEX:
        gradients = x.clip(-1.0, 1.0)
        curves = _mean_product(gradients, x - gradients / 2)  # Huber's loss
        return [at_best_step_size(block, curves[:T].mean(axis=0)) for T in horizons]

    curves = _mean_product(x, x)
    if block.cause == START:
        return [_time_constant(block, curves, T) for T in horizons]

    # Here each horizon has its own step size, and late steps weigh more, as in the theorems.
    errors = []
    for T, step_size, curve in zip(horizons, block.step_sizes, curves.T, strict=True):
        weights = (1 - step_size / 2) ** -np.arange(T)
        errors.append(Error(float(np.average(curve[:T] / 2, weights=weights)), step_size))
    return errors


def _mean_product(first: Array, second: Array) -> Array:
    """Return a mean over models and samples: (steps, models, step sizes, samples) -> 2 axes."""
    _, models, _, samples = first.shape
    return np.einsum("tmsk,tmsk->ts", first, second) / (models * samples)


def at_best_step_size(block: Block, errors: Array) -> Error:
    """Return the least error, interpolated between step sizes by a parabola on log-log axes."""
    best = int(errors.argmin())
    step_size = block.step_sizes[best]
    is_inside = 0 < best < len(errors) - 1
    if block.cause == START or not is_inside:  # START has a fine grid, and a kink at its best
        return Error(float(errors[best]), step_size)

    left, middle, right = np.log(errors[best - 1 : best + 2])
    gain = (right - left) ** 2 / (8 * (left + right - 2 * middle) + TINY)
    return Error(float(np.exp(middle - min(gain, MAX_INTERPOLATED_GAIN))), step_size)


def _time_constant(block: Block, curves: Array, horizon: int) -> Error:
    """Return x / T for the term exp(-T / x), at the step size whose curve falls fastest.

    A curve counts as having fallen only as far as it stays down for the rest of the run.
    """
    envelopes = np.maximum.accumulate(curves[::-1])[::-1][:horizon]
    descents = np.log(curves[0] / (envelopes + TINY))

    limit = MAX_DESCENT_ON_DIFFERENT_DATA if block.zeta else MAX_DESCENT_ON_EQUAL_DATA
    last_steps = np.minimum((descents < limit * horizon).sum(axis=0), horizon - 1)
    rates = descents[last_steps, np.arange(len(last_steps))] / last_steps

    best = int(rates.argmax())
    value = 1 / (rates[best] * horizon) if rates[best] > 0 else np.inf
    return Error(float(value), block.step_sizes[best])
