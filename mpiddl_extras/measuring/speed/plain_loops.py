"""Synchronous SGD as a user would write it for speed, with mpi4py and NumPy only.

Each loop updates the model `x` (d,) with this rank's gradient `g` (d,), and yields after each step.
It allocates its buffers once and never changes `g`. Unlike `Trainer`, it tests no value for NaN.
"""

from collections.abc import Iterator
from typing import TYPE_CHECKING

import numpy as np

from mpiddl.arrays import Array
from mpiddl.comm.transfers import yield_cpu

if TYPE_CHECKING:
    from mpi4py import MPI

STEP_SIZE = 0.01


def _wait(requests: list[MPI.Request]) -> None:
    """Wait like MPI's Waitall, but leave a shared core to the ranks that have work."""
    for request in requests:
        while not request.Test():
            yield_cpu()


def allreduce_loop(world: MPI.Intracomm, x: Array, g: Array) -> Iterator[None]:
    """Sum the gradients with MPI's all-reduce; every rank updates the whole model."""
    total = np.empty_like(x)
    while True:
        world.Allreduce(g, total)
        total *= STEP_SIZE / world.size
        x -= total
        yield


def sharded_loop(world: MPI.Intracomm, x: Array, g: Array) -> Iterator[None]:
    """Each rank sums one shard of the gradients, updates that shard and sends it to the others."""
    rank = world.rank
    others = [(rank + offset) % world.size for offset in range(1, world.size)]
    shards = np.array_split(x, world.size)
    gradients = np.array_split(g, world.size)
    received = {other: np.empty_like(shards[rank]) for other in others}

    while True:
        receives = [world.Irecv(received[other], other) for other in others]
        _wait(receives + [world.Isend(gradients[other], other) for other in others])

        total, *parts = *received.values(), gradients[rank]
        for part in parts:
            total += part
        total *= STEP_SIZE / world.size
        shards[rank] -= total

        receives = [world.Irecv(shards[other], other) for other in others]
        _wait(receives + [world.Isend(shards[rank], other) for other in others])
        yield


def gossip_loop(world: MPI.Intracomm, x: Array, g: Array) -> Iterator[None]:
    """Take a step, then average the model with those of the neighbours on a ring."""
    left = (world.rank - 1) % world.size
    right = (world.rank + 1) % world.size
    received = {neighbour: np.empty_like(x) for neighbour in {left, right}}

    while True:
        x -= np.multiply(g, STEP_SIZE, out=received[left])

        receives = [world.Irecv(model, neighbour) for neighbour, model in received.items()]
        _wait(receives + [world.Isend(x, neighbour) for neighbour in received])

        for model in received.values():
            x += model
        x /= 1 + len(received)
        yield
