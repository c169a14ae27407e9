"""Compare a round of BSP with `allreduce:auto` on small models with a bare mpi4py loop.

The bare loop computes the same gradients, calls MPI_Allreduce and updates the model. Both times
exclude set-up and the evaluation of the loss, and both runs must end at the same model.
"""

import time
from collections.abc import Iterator
from typing import TYPE_CHECKING

import numpy as np

import mpiddl
from bench.perfmodel.machine import barrier
from mpiddl.arrays import Array
from mpiddl.errors import ProtocolError
from mpiddl.problems import Problem
from mpiddl_extras.measuring.speed.measure import Measurement, summarize

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator


RANKS = 32  # the limit applies on this many ranks, with any MPI
LIMIT = 1.5
# Open MPI's bare loop is so fast on the smallest model that the ratio is mostly Python's overhead.
OPEN_MPI_LIMITS = {"breast_cancer": 2.5}
PROBLEMS = ("breast_cancer", "digits_mlp")
ROUNDS = 100
REPETITIONS = 7
STEP_SIZE = 0.05


def time_rounds(comm: MPICommunicator) -> Iterator[Measurement]:
    """Yield the results on rank 0; collective over COMM_WORLD."""
    variant = mpiddl.Variant.parse(f"bsp / allreduce:auto / identity / whole / sgd:{STEP_SIZE}")
    for name in PROBLEMS:
        problem = mpiddl.problem(name, workers=comm.size, seed=0)
        job = mpiddl.Run(variant, problem, ROUNDS, eval_every=ROUNDS)

        timings = []
        for _ in range(REPETITIONS + 1):
            result = mpiddl.run(job, comm)
            barrier(comm)
            x, seconds = _train_bare_loop(problem)
            timings.append((result.train_seconds, seconds))
        if not np.allclose(result.x, x, atol=1e-5):
            raise ProtocolError(f"the bare loop and {variant} trained different models of {name}")

        if per_rank := comm.gather(timings[1:]):  # drop the warm-up
            ours, bare = np.max(per_rank, axis=0).T
            limits = OPEN_MPI_LIMITS if comm.library.startswith("Open MPI") else {}
            limit = limits.get(name, LIMIT) if comm.size == RANKS else None
            yield summarize(f"BSP round, {name}", "x bare loop", ours / bare, limit)


def _train_bare_loop(problem: Problem) -> tuple[Array, float]:
    from mpi4py import MPI

    world = MPI.COMM_WORLD
    x = problem.start().copy()
    g = np.zeros_like(x)
    rank = world.rank
    scale = STEP_SIZE / world.size
    began = time.perf_counter()
    for step in range(ROUNDS):
        for _ in problem.gradient(x, problem.batch(rank, step), g):
            pass
        world.Allreduce(MPI.IN_PLACE, g)
        g *= scale
        x -= g
    return x, time.perf_counter() - began
