"""Estimate the mean step time with stragglers under each synchronization mode.

Compute times t_i(k) are sampled for all workers at once. Worker i finishes step k at end_i(k):

    BSP      end_i(k) = max_j end_j(k-1) + t_i(k)
    SSP      end_i(k) = max(end_i(k-1), max_j end_j(k-1-s)) + t_i(k)
    gossip   end_i(k) = max of end_j(k-1) over i and its neighbours + t_i(k)
    ASP      no waiting: the workers' mean rates add up

Under SSP and gossip, delays build up gradually, so only the second half of the steps is averaged.
"""

from functools import lru_cache

import numpy as np

from mpiddl.arrays import Array, Purpose, random_stream
from mpiddl.stragglers import Constant, StragglerModel

STEPS = 32  # at least two rounds of the longest period
SAMPLES = 2**14  # a target, so that rare delays occur
MAX_SAMPLED_WORKERS = 2**17


@lru_cache(2)
def _times(model: StragglerModel, workers: int) -> Array:
    """Sample compute times, (steps, workers); constant times need only one column."""
    if isinstance(model, Constant):
        return np.full((STEPS, 1), model.mean)
    rounds = min(32, -(-SAMPLES // (STEPS * workers)))
    rng = random_stream(0, Purpose.COMPUTE_TIME)
    return model.table(rng, STEPS * rounds, min(workers, MAX_SAMPLED_WORKERS))


@lru_cache
def bsp_step_time(model: StragglerModel, workers: int, period: int = 1) -> float:
    """Return the mean step time with a barrier every `period` steps."""
    times = _times(model, workers)
    rounds = times.reshape(len(times) // period, period, -1).sum(axis=1)
    return float(rounds.max(axis=1).mean()) / period


@lru_cache
def asp_step_time(model: StragglerModel, workers: int) -> float:
    """Return the step time without waiting: the harmonic mean of the workers' mean times."""
    return float(1 / (1 / _times(model, workers).mean(axis=0)).mean())


@lru_cache
def ssp_step_time(model: StragglerModel, workers: int, staleness: int) -> float:
    """Return the mean step time if no worker may lead by more than `staleness` steps."""
    times = _times(model, workers)
    ends = np.zeros((len(times) + 1, times.shape[1]))
    for step, compute_times in enumerate(times):
        slowest = ends[step - staleness].max() if step > staleness else 0.0
        ends[step + 1] = np.maximum(ends[step], slowest) + compute_times
    return _steady_step_time(ends)


@lru_cache
def gossip_step_time(model: StragglerModel, workers: int, distances: tuple[int, ...]) -> float:
    """Return the mean step time if workers wait for neighbours at the ring offsets `distances`."""
    times = _times(model, workers)
    ends = np.zeros((len(times) + 1, times.shape[1]))
    for step, compute_times in enumerate(times):
        latest = ends[step].copy()
        for distance in distances:
            np.maximum(latest, np.roll(ends[step], distance), out=latest)
        ends[step + 1] = latest + compute_times
    return _steady_step_time(ends)


def _steady_step_time(ends: Array) -> float:
    half = len(ends) // 2
    return float((ends[-1] - ends[half]).mean()) / (len(ends) - 1 - half)
