"""The quantity that a theorem bounds, computed from what the library has read and been given.

Many theorems are not about a model that the library holds, but about the virtual iterate. That is
the start less all steps so far, and each of these steps is a gradient at a model of the library.
"""

from collections.abc import Sequence
from enum import Enum
from math import sqrt
from typing import TYPE_CHECKING, NamedTuple

import numpy as np

from bench.output.schema import NONCONVEX, STRONGLY_CONVEX
from bench.rates.packed_problem import BOUND_START, SHAPES, Block
from mpiddl.arrays import Array
from theory.curves.hard_function import slopes, values

if TYPE_CHECKING:
    from theory.testbed.weights import GradientWeights


class Iterate(Enum):
    """Where a theorem takes its error."""

    MODEL = "the workers' mean model"
    VIRTUAL = "the model with all gradients so far"
    CORRECTED = "the virtual iterate, less the steps by which some workers lead the others"
    SERVER = "the model of the server"
    SERVER_AND_READ = "both the model of the server and the one that was read"


class Trace(NamedTuple):
    """What happened to the entries of one block, as arrays (T, workers, size).

    An `order` numbers and weighs the gradients, if the theorem counts them one by one.
    """

    block: Block
    models: Array  # at which the gradients were taken; only their sum, unless each one counts
    updates: Array  # those gradients, times the step sizes
    order: GradientWeights | None


class MeanErrors(NamedTuple):
    """Means over the samples of a block, as arrays (horizons, step sizes)."""

    errors: Array
    standard_errors: Array


def constants_of(block: Block) -> dict[str, float]:
    """Return the constants of one entry. Each is the least that holds for all f_i at every x."""
    difference = (block.zeta + block.spread) ** 2
    return {
        "L": 1 + block.spread,
        "mu": 1 - block.spread,
        "Delta": float(values(np.array(BOUND_START))),
        "R2": BOUND_START**2,
        "sigma2": block.sigma**2,
        "zeta2": difference,
        "zmax2": difference,
        "zsmax2": block.zeta**2,
    }


def error_at(losses: str, x: Array) -> Array:
    """Return the squared gradient of the nonconvex loss, or else f - f*."""
    if losses == NONCONVEX:
        return slopes(x) ** 2
    radius = SHAPES[losses].radius
    gradients = x.clip(-radius, radius)
    return gradients * (x - gradients / 2)


@np.errstate(all="ignore")  # a run may diverge at step sizes that its theorem does not admit
def mean_errors(trace: Trace, iterate: Iterate, horizons: Sequence[int]) -> MeanErrors:
    """Return what a theorem about `iterate` bounds, after each number of steps of a worker."""
    block = trace.block
    errors = error_at(block.losses, _path(trace, iterate))
    if iterate is Iterate.SERVER_AND_READ:
        errors += error_at(block.losses, _one_by_one(trace.models, trace))
    errors = errors.reshape(len(errors), len(block.step_sizes), block.samples)

    per_step = len(errors) // len(trace.models)
    means = []
    for steps in horizons:
        weights = _averaging_weights(trace, iterate, per_step * steps)
        means.append(np.einsum("ts,tsk->sk", weights, errors[: len(weights)]))

    # The samples of a pair have opposite noise, so only the pairs are independent.
    pairs = np.reshape(means, (len(horizons), len(block.step_sizes), -1, 2)).mean(axis=-1)
    return MeanErrors(pairs.mean(axis=-1), pairs.std(axis=-1, ddof=1) / sqrt(pairs.shape[-1]))


def _path(trace: Trace, iterate: Iterate) -> Array:
    """Return the iterate before each of the theorem's steps, as an array (steps, size)."""
    workers = trace.updates.shape[1]
    if iterate is Iterate.MODEL:
        return trace.models.sum(axis=1) / workers

    order = trace.order
    if order is None:
        moves = trace.updates.mean(axis=1)
    else:
        moves = _one_by_one(trace.updates, trace)
        moves *= order.weights[:, None] / workers
    virtual = BOUND_START - moves.cumsum(axis=0) + moves
    if iterate is not Iterate.CORRECTED:
        return virtual

    # What the first half of the workers is ahead, the second is behind. So f' cancels.
    assert order is not None
    entries = trace.block.constants()
    surplus = order.surplus[:-1, : workers // 2].sum(axis=1, keepdims=True)
    half_difference = entries["zeta"] + entries["spread"] * virtual.clip(-1.0, 1.0)
    return virtual + 2 * surplus * half_difference * entries["step_size"] / workers


def _one_by_one(by_worker: Array, trace: Trace) -> Array:
    """Return an array (T, workers, size) as (T workers, size), in the order of the gradients."""
    assert trace.order is not None
    senders = trace.order.workers
    ordered = np.empty((len(senders), by_worker.shape[2]))
    for worker in range(by_worker.shape[1]):
        ordered[senders == worker] = by_worker[:, worker]
    return ordered


def _averaging_weights(trace: Trace, iterate: Iterate, count: int) -> Array:
    """Return the weights (count, step sizes) of the first iterates in a theorem's mean."""
    block = trace.block
    order = trace.order
    gam = np.array(block.step_sizes)
    if order is not None:
        gam *= order.weights.mean() / len(order.shares)

    weights = np.ones((count, len(gam)))
    if block.losses == STRONGLY_CONVEX:
        ages = np.arange(count)[::-1, None]
        weights = (1 - gam * constants_of(block)["mu"] / 2) ** ages
    elif order is not None and iterate is Iterate.CORRECTED:
        weights *= order.weights[:count, None]
    return weights / weights.sum(axis=0)
