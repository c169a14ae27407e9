"""QSGD: round each gradient entry at random to a multiple of |g|/s, for s levels.

    mpirun -np 4 python -m mpiddl.reference.qsgd

Q(g) = (|g|/s) floor(s g/|g| + u),  u uniform in [0, 1)^d;    x <- x - lr mean_i Q(g_i(x))

Q is unbiased, so it needs no error feedback. It adds a variance of at most min(d/s^2, sqrt(d)/s)
times |g|^2. This program sends one byte per entry, so s is at most 127; the library packs the bits.

Source   Alistarh et al., "QSGD: communication-efficient SGD via gradient quantization and
         encoding", NeurIPS 2017
Variant  bsp / allreduce / qsgd:4 / whole
"""

from collections.abc import Callable

import numpy as np
from mpi4py import MPI
from numpy.typing import NDArray

Array = NDArray[np.float64]
Gradient = Callable[[Array, int], Array]  # (model, step) -> this worker's stochastic gradient
Draw = Callable[[int], Array]  # step -> one uniform number in [0, 1) per entry


def quantize(g: Array, levels: int, u: Array) -> tuple[float, NDArray[np.int8]]:
    """Return a scale and integers in [-levels, levels] whose product is g in expectation."""
    scale = float(np.linalg.norm(g)) / levels or 1.0  # any scale represents a zero gradient
    # floor(2.3 + u) is 3 with probability 0.3 and 2 otherwise: its mean is 2.3.
    return scale, np.floor(g / scale + u).astype(np.int8)


def train(
    comm: MPI.Comm, gradient: Gradient, x: Array, steps: int, lr: float, levels: int, draw: Draw
) -> None:
    """Update x in place. Ranks must draw independently for their errors to average out."""
    all_scales = np.empty(comm.size)
    all_codes = np.empty((comm.size, x.size), dtype=np.int8)
    for t in range(steps):
        scale, codes = quantize(gradient(x, t), levels, draw(t))

        # Each rank has its own scale, so an all-reduce cannot sum the integers.
        comm.Allgather(np.array([scale]), all_scales)
        comm.Allgather(codes, all_codes)
        x -= lr * (all_scales @ all_codes) / comm.size


def main() -> None:
    """Solve a least-squares problem whose solution is (1, ..., 1)."""
    comm = MPI.COMM_WORLD
    rng = np.random.default_rng(comm.rank)  # every worker draws different samples

    def gradient(x: Array, t: int) -> Array:
        batch = rng.normal(size=(8, x.size))
        return batch.T @ (batch @ (x - 1)) / len(batch)

    x = np.zeros(16)
    train(comm, gradient, x, steps=60, lr=0.1, levels=4, draw=lambda t: rng.random(x.size))
    if comm.rank == 0:
        print(f"distance to the solution: initial 4.0, final {np.linalg.norm(x - 1):.1e}")


if __name__ == "__main__":
    main()
