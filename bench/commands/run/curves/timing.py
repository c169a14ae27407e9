"""The mean simulated time of a row's first rounds, over several draws of the gradient times."""

from dataclasses import replace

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


def mean_seconds(table: ProblemTable, job: Job, study: VariantStudy, point: int) -> Array:
    """Return the times of the curve up to `point`, as a mean of at most as many runs as the gap."""
    curve = study.simulation.curve
    samples = [curve["seconds"][: point + 1]]
    times = table.compute_times
    if not point or isinstance(times.model, Constant | Slow):
        return samples[0]

    sync = job.run.variant.sync
    rounds = int(curve["round"][point])
    if sync.staleness or timing_dependent(job.run):
        rounds = min(job.run.rounds, 2 * rounds + EXTRA_ROUNDS)
    gradients = MAX_GRADIENTS if table.is_linear else MAX_NETWORK_GRADIENTS
    runs = min(len(study.gaps), gradients // (table.ranks * sync.start(rounds)))

    for seed in range(times.seed + 1, times.seed + runs):
        run = replace(job.run, rounds=rounds, compute_seconds=replace(times, seed=seed))
        samples.append(simulated_seconds(replace(job, run=run))[: point + 1])
    return np.mean(samples, axis=0)
