"""Compare mpiddl's all-reduces with MPI_Allreduce, all in place.

These rows have no limits; auto.py has those of `allreduce:auto`. The second baseline is
MPI_Iallreduce, driven by the same progress engine as mpiddl's collectives.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any

import numpy as np

from mpiddl.arrays import Array
from mpiddl.comm.collectives import Allreduce, parse_allreduce
from mpiddl.comm.engine import Engine
from mpiddl_extras.measuring.speed.measure import Measurement, summarize, time_in_turn

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator


RANKS = 4  # number of ranks at which `speed` also times the compressors
ALGORITHMS = ("ring", "halving_doubling")
UNITS = ("x MPI_Allreduce", "x MPI_Iallreduce")
MPI_ALLREDUCE = "blocking"


@dataclass(frozen=True)
class AllreduceCase:
    """A vector size and type; each repetition calls each collective `calls` times."""

    nbytes: int
    dtype: Any
    calls: int
    repetitions: int

    def __str__(self) -> str:
        kilo = self.nbytes >> 10
        size = f"{kilo >> 10} MB" if kilo >= 1024 else f"{kilo} KB"
        return f"{size} {np.dtype(self.dtype)}"


CASES = (
    AllreduceCase(4 << 20, np.float32, calls=3, repetitions=11),
    AllreduceCase(4 << 20, np.float64, calls=3, repetitions=11),
    AllreduceCase(64 << 10, np.float32, calls=10, repetitions=11),
    AllreduceCase(4 << 10, np.float32, calls=10, repetitions=11),
)


def time_fixed(comm: MPICommunicator) -> list[Measurement]:
    """Return all-reduce times relative to MPI's on rank 0, and [] elsewhere; collective."""
    return [measure for case in CASES for measure in _measure_case(comm, case)]


def _measure_case(comm: MPICommunicator, case: AllreduceCase) -> Iterator[Measurement]:
    timings = time_allreduces(comm, case, (*ALGORITHMS, "native"))
    if timings is None:
        return
    for name in ALGORITHMS:
        for unit, other in zip(UNITS, (MPI_ALLREDUCE, "native"), strict=True):
            yield summarize(f"{name}, {case}", unit, timings[name] / timings[other])


def time_allreduces(
    comm: MPICommunicator,
    case: AllreduceCase,
    names: Sequence[str],
    baselines: Mapping[str, Callable[[Array], None]] | None = None,
) -> dict[str, Any] | None:
    """Return the slowest rank's time in each repetition, by algorithm; collective.

    The algorithms alternate, and include `MPI_ALLREDUCE` and the `baselines`, which sum a vector
    in place. Ranks other than 0 return None.
    """
    x = np.ones(case.nbytes // np.dtype(case.dtype).itemsize, case.dtype)
    engine = Engine(comm)

    def run(algorithm: Allreduce) -> None:
        engine.run(algorithm(comm, x))

    contenders = {name: partial(run, parse_allreduce(name, comm.size)) for name in names}
    contenders[MPI_ALLREDUCE] = partial(comm.native_sum, x)
    for name, baseline in (baselines or {}).items():
        contenders[name] = partial(baseline, x)
    reset = partial(x.fill, 1)  # repeated sums would overflow
    return time_in_turn(comm, contenders, case.repetitions, case.calls, reset)
