"""Direct messages between GPUs: a library may claim to support them, and then crash."""

import numpy as np

from mpiddl import devices
from mpiddl.arrays import on_host
from mpiddl.comm.engine import Engine, Task
from mpiddl.comm.mpi import MPICommunicator

LENGTHS = (1, 1 << 20)  # MPI copies a short message, but may map the peer's memory for a long one


def try_direct_messages(comm: MPICommunicator) -> str:
    """Return what is wrong with messages between the ranks' GPUs, or ""; collective."""
    try:
        fault = Engine(comm).run(_exchange(comm))
    except (RuntimeError, MemoryError) as error:  # of MPI or CUDA
        cause = str(error).strip().partition("\n")[0]
        fault = f"a direct message failed on rank {comm.rank} ({cause})"
    return next(filter(None, comm.allgather(fault)), "")


def _exchange(comm: MPICommunicator) -> Task[str]:
    gpu = devices.select("cuda")
    assert gpu is not None

    # A ring that visits node after node has links both within nodes and between them.
    ring = [rank for group in comm.node().groups for rank in group]
    position = ring.index(comm.rank)
    source = ring[position - 1]
    destination = ring[(position + 1) % comm.size]

    fault = ""
    for length in LENGTHS:
        values = np.arange(1.0, length + 1)
        sent = gpu.namespace.asarray(values + comm.rank)
        received = gpu.namespace.zeros_like(sent)
        yield [comm.irecv(received, source), comm.isend(sent, destination)]
        if not np.array_equal(on_host(received), values + source):
            fault = f"a direct message from rank {source} to rank {comm.rank} had wrong values"
    return fault
