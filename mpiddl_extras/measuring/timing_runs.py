"""Time the steps of variants on a model whose gradients take a given time."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import numpy as np

from bench.harness.timing_model import ConstantGradient
from mpiddl.job import Run
from mpiddl.train import run
from mpiddl.variant import Variant

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator

STEPS = 8  # per run, but at least one communication round


def timing_run(model: ConstantGradient, text: str, seconds: float) -> Run:
    """Return a run of the variant `text` (without optimizer) whose gradients take `seconds`."""
    variant = Variant.parse(f"{text} / sgd:0.001")
    rounds = max(1, STEPS // variant.sync.period)
    return Run(variant, model, rounds, eval_every=rounds, compute_seconds=seconds)


def time_runs(comm: MPICommunicator, jobs: Sequence[Run], repetitions: int) -> Any:
    """Return step time and exposed communication time, (repetitions, jobs, 2); collective.

    Rank 0 returns the maximum over ranks; the other ranks return None.
    """
    timings = np.zeros((repetitions, len(jobs), 2))
    for row in timings:
        for per_step, job in zip(row, jobs, strict=True):
            result = run(job, comm)
            steps = job.rounds * job.variant.sync.period
            per_step[:] = result.train_seconds / steps, result.exposed_seconds / steps
    per_rank = comm.gather(timings)
    return None if per_rank is None else np.max(per_rank, axis=0)
