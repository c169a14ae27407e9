"""Compare the time and the peak memory of `Trainer.step` with plain mpi4py loops, on a large model.

Each rank has a fixed random gradient, and both sides must end at the same model. Memory counts the
arrays that a side allocates, with its model. It leaves out the caller's gradient, MPI's buffers and
shared memory.
"""

import tracemalloc
from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING

import numpy as np

from mpiddl.arrays import Array
from mpiddl.errors import ProtocolError
from mpiddl_extras.measuring.speed.measure import Measurement, limits_apply, summarize, time_in_turn
from mpiddl_extras.measuring.speed.plain_loops import (
    STEP_SIZE,
    allreduce_loop,
    gossip_loop,
    sharded_loop,
)
lazy from mpiddl.trainer import Trainer

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator

WORKERS = 8  # the most ranks on which this runs, since each needs about 400 MB
ENTRIES = 8 << 20  # of the model, float32
STEPS = 2  # per repetition
REPETITIONS = 11
TOLERANCE = STEP_SIZE / 1000  # for rounding; a step moves an entry by about STEP_SIZE
LOOPS = {  # the sharded loop is the fastest way to the model of all-reduce, too
    "allreduce": {"sharded loop": sharded_loop, "MPI_Allreduce loop": allreduce_loop},
    "allreduce:auto": {"sharded loop": sharded_loop},
    "shared": {"sharded loop": sharded_loop},
    "ps": {"sharded loop": sharded_loop},
    "gossip:ring": {"gossip loop": gossip_loop},
}
LIMITS = {("allreduce", 2): 1.8, ("allreduce", 4): 1.8, ("shared", 4): 1.0}  # by number of ranks


def time_exchanges(comm: MPICommunicator) -> list[Measurement]:
    """Return the results on rank 0, and [] elsewhere; collective over COMM_WORLD."""
    if comm.size > WORKERS:
        return []
    g = np.random.default_rng(comm.rank).standard_normal(ENTRIES, np.float32)
    is_one_host = len(comm.local_ranks) == comm.size
    architectures = [name for name in LOOPS if is_one_host or name != "shared"]
    return [row for architecture in architectures for row in _compare(comm, architecture, g)]


def _compare(comm: MPICommunicator, architecture: str, g: Array) -> Iterator[Measurement]:
    from mpi4py.MPI import COMM_WORLD

    variant = f"bsp / {architecture} / identity / whole / sgd:{STEP_SIZE}"
    x0 = np.zeros_like(g)

    # Set up each side and take its first steps while allocations are traced.
    tracemalloc.start()
    with Trainer(x0, variant) as trainer:
        steps: dict[str, Callable[[], object]] = {"Trainer": partial(trainer.step, g)}
        peaks = {"Trainer": _traced_peak(comm, steps["Trainer"])}
        models = {}
        for name, loop in LOOPS[architecture].items():
            tracemalloc.start()
            models[name] = x0.copy()
            steps[name] = partial(next, loop(COMM_WORLD, models[name], g))
            peaks[name] = _traced_peak(comm, steps[name])

        timings = time_in_turn(comm, steps, REPETITIONS, calls=STEPS, rendezvous=True)
        trained = trainer.params.copy()  # closing replaces a gossiping worker's model by the mean

    for name, x in models.items():
        if not all(comm.allgather(bool(abs(x - trained).max() < TOLERANCE))):
            raise ProtocolError(f"the {name} and {variant} trained different models")

    if timings is not None:
        limit = LIMITS.get((architecture, comm.size)) if limits_apply(comm, comm.size) else None
        for name in models:
            ratios = timings["Trainer"] / timings[name]
            yield summarize(f"{architecture} step", f"x {name}", ratios, limit)
        for name, peak in peaks.items():
            yield summarize(f"{architecture} peak, {name}", "models", [peak / g.nbytes])


def _traced_peak(comm: MPICommunicator, step: Callable[[], object]) -> int:
    """Take steps, stop tracing, and return the most bytes that a rank has held; collective."""
    for _ in range(STEPS):
        step()
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    return int(max(comm.allgather(peak)))
