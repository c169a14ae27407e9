"""Compare collectives and training with NumPy on two MPI ranks, and time an all-reduce."""

from __future__ import annotations

import sys
from functools import partial

import mpiddl
from mpiddl.comm.collectives import allreduces
from mpiddl.comm.cuda import cuda_aware
from mpiddl.comm.guard import guard
from mpiddl.comm.mpi import MPICommunicator
from mpiddl.devices import select
from tests import device_checks as checks


def check(comm, device, size):
    xp = device.namespace
    for name in sorted(set(allreduces) - {"native"}):
        for dtype in checks.DTYPES:
            for length in (0, 1, 100_003):
                first, second = vectors = [checks.vector(dtype, length, rank) for rank in (0, 1)]
                total = mpiddl.allreduce(xp.asarray(vectors[comm.rank]) * 2, comm, "sum", name)
                checks.assert_same(total, 2 * (first + second), exact=True)
    for text in checks.VARIANTS:
        checks.check_training(device, text, exact=False, run=partial(mpiddl.run, comm=comm))
    x = xp.ones(size, "float32")
    speed = checks.bandwidth(device, x, lambda: mpiddl.allreduce(x, comm, "mean", "auto", out=x))
    gpus = comm.allgather(repr(device))
    if comm.rank == 0:
        print(f"{comm.staging} on {' and '.join(gpus)} equals NumPy; all-reduce {speed}")


if __name__ == "__main__":
    with guard():
        gpu = select("cuda")
        for staging in ("staged", "direct") if cuda_aware() else ("staged",):
            with MPICommunicator(staging=staging) as ranks:
                check(ranks, gpu, int(sys.argv[1]))
