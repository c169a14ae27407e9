"""Pipelined SGD: compute the next gradients while earlier ones are still being summed.

    mpirun -np 4 python -m mpiddl.reference.pipelined_allreduce

x_{t+1} = x_t - lr mean_i g_i(x_{t-s})

An all-reduce has s steps in which to finish. The delay s is fixed, so all ranks keep the same model
and the result does not depend on timing. A longer delay hides more communication time but needs a
smaller step size; s = 0 is synchronous SGD.

Source   Li et al., "Pipe-SGD: a decentralized pipelined SGD framework for distributed deep net
         training", NeurIPS 2018
Variant  ssp:1 / allreduce / identity / whole
"""

from collections import deque
from collections.abc import Callable

import numpy as np
from mpi4py import MPI
from numpy.typing import NDArray

Array = NDArray[np.float64]
Gradient = Callable[[Array, int], Array]  # (model, step) -> this worker's stochastic gradient


def train(comm: MPI.Comm, gradient: Gradient, x: Array, steps: int, lr: float, delay: int) -> None:
    """Update x in place, applying each mean gradient `delay` steps after it was computed."""
    in_flight: deque[tuple[MPI.Request, Array]] = deque()
    for t in range(steps + delay):  # the extra iterations drain the pipeline
        if t < steps:
            g = gradient(x, t).copy()  # MPI owns this buffer until Wait returns
            in_flight.append((comm.Iallreduce(MPI.IN_PLACE, g), g))
        if t >= delay:
            request, total = in_flight.popleft()  # started in step t - delay
            request.Wait()
            x -= lr * total / comm.size


def main() -> None:
    """Solve a least-squares problem whose solution is (1, ..., 1)."""
    comm = MPI.COMM_WORLD
    rng = np.random.default_rng(comm.rank)  # every worker draws different samples

    def gradient(x: Array, t: int) -> Array:
        batch = rng.normal(size=(8, x.size))
        return batch.T @ (batch @ (x - 1)) / len(batch)

    x = np.zeros(16)
    train(comm, gradient, x, steps=60, lr=0.1, delay=1)
    if comm.rank == 0:
        print(f"distance to the solution: initial 4.0, final {np.linalg.norm(x - 1):.1e}")


if __name__ == "__main__":
    main()
