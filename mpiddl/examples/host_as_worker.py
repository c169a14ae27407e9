"""Make each host one worker of any variant, also of those that have no option `group`.

mpirun -np 8 python -m mpiddl.examples.host_as_worker "bsp / gossip:ring"

The first rank of a host trains on the host's mean gradient, and shares the model with the others.
Every host trains, so use `ps` without dedicated servers.
"""

import sys
from contextlib import nullcontext

import numpy as np
from mpi4py import MPI

import mpiddl

STEPS = 60


def train(variant: str, world: MPI.Intracomm, host: MPI.Comm) -> np.ndarray:
    """Return this host's final model. Hosts weigh equally, whatever their numbers of ranks."""
    is_leader = host.rank == 0
    leaders = world.Split(0 if is_leader else MPI.UNDEFINED)
    target = np.full(100, world.rank)  # each rank has its own data
    x = np.zeros(100)
    gradient_sum = np.zeros(100)

    with mpiddl.Trainer(x.copy(), variant, leaders) if is_leader else nullcontext() as trainer:
        for _ in range(STEPS):
            host.Reduce(x - target, gradient_sum)
            if trainer:
                trainer.step(gradient_sum / host.size)
                x[:] = trainer.params
            host.Bcast(x)

    # Closing the trainer has applied the rounds that were still pending.
    if trainer:
        x[:] = trainer.params
        leaders.Free()
    host.Bcast(x)
    return x


def main() -> None:
    """Train with the variant on the command line, and print the first host's result."""
    variant = sys.argv[1] if len(sys.argv) > 1 else "bsp / gossip:ring"
    world = MPI.COMM_WORLD
    with mpiddl.guard():  # an error on the leaders must end the other ranks too
        x = train(variant, world, host=world.Split_type(MPI.COMM_TYPE_SHARED))
    if world.rank == 0:
        print(f"model: {x[0]:.2f}, mean of the ranks' targets: {(world.size - 1) / 2:.2f}")


if __name__ == "__main__":
    main()
