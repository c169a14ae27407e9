"""Compare an all-reduce under MPI with the simulator's, in its result and its traffic."""

from hashlib import sha256

import numpy as np

from mpiddl.comm.engine import Engine
from mpiddl.comm.simulated import Simulator


def floats(n, b, dtype):
    """Return vectors whose sum depends on the order; every rank gets the same ones."""
    random = np.random.default_rng([n, b])
    return (random.normal(size=(n, b)) * 10.0 ** random.integers(-3, 4, (n, b))).astype(dtype)


def counts(traffic):
    """Return the messages and bytes sent and received, for each peer with traffic."""
    return {
        way: {peer: (c.messages, c.bytes) for peer, c in by_peer.items() if c.messages}
        for way, by_peer in (("sent", traffic.sent_to), ("received", traffic.received_from))
    }


def fresh(comm, index):
    """Return a communicator with separate tags and zeroed traffic counters."""
    return comm.for_bucket(index).uncounted()


def compare(comm, algorithm, vectors, index):
    """Sum `vectors` (n, b) under MPI and compare every rank with a simulation on rank 0."""
    isolated, x = fresh(comm, index), vectors[comm.rank].copy()
    Engine(comm).run(algorithm(isolated, x))
    everyone = comm.gather((sha256(x).digest(), counts(isolated.traffic)))
    if comm.rank == 0:
        world = Simulator(comm.size)
        world.run(lambda one, _: algorithm(one, vectors[one.rank]))
        for real, row, one in zip(everyone, vectors, world.communicators, strict=True):
            assert real == (sha256(row).digest(), counts(one.traffic)), f"b = {row.size}"
