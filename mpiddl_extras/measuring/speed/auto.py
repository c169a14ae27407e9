"""Compare `mpiddl.allreduce(x, comm, out=y, collective="auto")` with MPI and fixed algorithms.

The calls take a plain mpi4py communicator and compute the mean, with all argument checks. The
baseline is MPI_Allreduce(x, y), which only sums. Zero-copy has a different contract: the input
lives in shared memory and the result is read-only (`SharedGradient`).
"""

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any

import numpy as np

from mpiddl.comm.collectives import allreduces
from mpiddl.errors import ProtocolError
from mpiddl.runtime.reduction import SharedGradient, allreduce
from mpiddl_extras.measuring.speed.collectives import MPI_ALLREDUCE, AllreduceCase
from mpiddl_extras.measuring.speed.measure import Measurement, summarize, time_in_turn

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator


RANKS = (4, 8)  # numbers of ranks at which the limits apply, with any MPI
CASES = {  # the least speed-up over MPI_Allreduce
    AllreduceCase(4 << 10, np.float32, calls=20, repetitions=11): 0.4,  # mostly Python's time
    AllreduceCase(64 << 10, np.float32, calls=10, repetitions=11): None,
    AllreduceCase(1 << 20, np.float32, calls=5, repetitions=11): 1.0,
    AllreduceCase(16 << 20, np.float32, calls=1, repetitions=9): 1.2,
    AllreduceCase(64 << 20, np.float32, calls=1, repetitions=5): 1.5,
}
LONG_BYTES = 16 << 20
ZERO_COPY_SPEEDUP = 4.0  # the least that is required from LONG_BYTES up
MAX_OVER_FIXED = 1.15  # limit on the time relative to the fastest fixed algorithm
MAX_MEMORY = 512 << 20  # sizes are skipped if all ranks' vectors together are larger
UNIT = "x as fast as MPI"


def time_auto(comm: MPICommunicator) -> list[Measurement]:
    """Return the results on rank 0, and [] elsewhere; collective over COMM_WORLD."""
    cases = [case for case in CASES if case.nbytes * comm.size <= MAX_MEMORY]
    return [measure for case in cases for measure in _measure_case(comm, case)]


def _measure_case(comm: MPICommunicator, case: AllreduceCase) -> Iterator[Measurement]:
    from mpi4py.MPI import COMM_WORLD

    x = np.full(case.nbytes // np.dtype(case.dtype).itemsize, comm.rank, case.dtype)
    y = np.empty_like(x)
    shared = SharedGradient(x.shape, x.dtype)
    shared.array = x

    names = [*allreduces] if comm.size <= max(RANKS) else ["auto"]  # the others would take minutes
    contenders: dict[str, Callable[[], object]] = {
        name: partial(allreduce, x, COMM_WORLD, out=y, collective=name) for name in names
    }
    contenders[MPI_ALLREDUCE] = partial(COMM_WORLD.Allreduce, x, y)
    contenders["zero-copy"] = shared.allreduce

    # Rank r contributes r, so the mean is (n - 1) / 2.
    for name in ("auto", "zero-copy"):
        if not np.all(contenders[name]() == (comm.size - 1) / 2):
            raise ProtocolError(f"{name} computed a wrong mean of {case}")

    timings = time_in_turn(comm, contenders, case.repetitions, case.calls)
    if timings is not None:
        yield from _rows(case, timings, comm.size in RANKS, shared.zero_copy)


def _rows(
    case: AllreduceCase, timings: Mapping[str, Any], has_limits: bool, shares_memory: bool
) -> Iterator[Measurement]:
    zero_copy_limit = ZERO_COPY_SPEEDUP if case.nbytes >= LONG_BYTES else None
    for name, limit in (("auto", CASES[case]), ("zero-copy", zero_copy_limit)):
        ratios = timings[MPI_ALLREDUCE] / timings[name]
        label = f"{name}, {case}"
        if name == "zero-copy" and not shares_memory:
            label += " (no shared memory)"
        yield summarize(label, UNIT, ratios, limit if has_limits else None, at_least=True)

    if fixed := {*timings} - {"auto", "zero-copy", MPI_ALLREDUCE}:
        best = min(fixed, key=lambda name: np.median(timings[name]))
        ratios = timings["auto"] / timings[best]
        limit = MAX_OVER_FIXED if has_limits else None
        yield summarize(f"auto / best, {case}", f"x {best}", ratios, limit)
