"""The mean simulated time of a row's first rounds, over several draws of the gradient times."""

from dataclasses import replace
from math import ceil

import numpy as np

from bench.harness.jobs import Job, timing_dependent
from bench.harness.runner import simulated_seconds
from bench.predictions.study import VariantStudy
from bench.predictions.tables import ProblemTable
from mpiddl.arrays import Array
from mpiddl.stragglers import Constant, Slow

MAX_GRADIENTS = 1000  # in all runs together, so that they take a fraction of a second
MAX_NETWORK_GRADIENTS = 250  # which cost more
EXTRA_ROUNDS = 4  # beyond twice the timed ones, so that workers that run ahead do not stop early


def mean_seconds(table: ProblemTable, job: Job, study: VariantStudy, point: float) -> Array:
    """Return the mean times of the curve's points, as far as the fractional index `point`."""
    curve = study.simulation.curve
    last = ceil(point)
    samples = [curve["seconds"][: last + 1]]
    times = table.compute_times
    if not point or isinstance(times.model, Constant | Slow):
        return samples[0]

    sync = job.run.variant.sync

    def rounds_until(index: int) -> int:
        rounds = int(curve["round"][index])
        if sync.staleness or timing_dependent(job.run):
            return min(job.run.rounds, 2 * rounds + EXTRA_ROUNDS)
        return rounds

    # Rows that reach the target just before and just after a point must share their draws.
    steps = sync.start(rounds_until(max(1, round(point))))
    runs = MAX_GRADIENTS // (table.ranks * steps)
    if not table.is_linear:
        runs = min(len(study.gaps), MAX_NETWORK_GRADIENTS // (table.ranks * steps))

    for seed in range(times.seed + 1, times.seed + runs):
        run = replace(job.run, rounds=rounds_until(last), compute_seconds=replace(times, seed=seed))
        samples.append(simulated_seconds(replace(job, run=run))[: last + 1])
    return np.mean(samples, axis=0)
