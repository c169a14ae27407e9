"""What `--device cuda` adds to a program: a GPU for each rank, and a wait before each MPI call.

A CUDA-aware MPI takes a CuPy array as it takes a NumPy array. But CuPy only queues its kernels on a
stream, and MPI knows nothing of that stream. Without the wait, MPI may send an array before it is
computed, or receive into one that a kernel has yet to read. The result is wrong, without an error.
"""

import sys
from typing import Any

from mpi4py import MPI

from mpiddl import devices
from mpiddl.comm.cuda import cuda_aware
from mpiddl.errors import ConfigurationError

NOT_CUDA_AWARE = (
    "--device cuda hands GPU memory to MPI, but this MPI does not report CUDA support: load a "
    "CUDA-aware MPI (see docs/clusters.md), or set MPIDDL_CUDA_AWARE=1 if this is one"
)


class WaitingComm(MPI.Intracomm):
    """A communicator each of whose methods first waits for the kernels that are queued."""

    def __getattribute__(self, name: str) -> Any:
        import cupy  # not at the top, so that `use_gpu` can explain a missing CuPy

        attribute = super().__getattribute__(name)
        if not callable(attribute):  # such as rank and size
            return attribute

        def wait_and_call(*args: Any, **kwargs: Any) -> Any:
            cupy.cuda.get_current_stream().synchronize()
            return attribute(*args, **kwargs)

        return wait_and_call

    def Iallreduce(self, *args: Any, **kwargs: Any) -> MPI.Request:
        """Start a sum. Open MPI takes no GPU array in this call, so there the sum blocks."""
        if MPI.get_vendor()[0] != "Open MPI":
            return super().Iallreduce(*args, **kwargs)
        self.Allreduce(*args, **kwargs)
        return MPI.Request()  # a null request, whose Wait returns at once


def use_gpu(comm: MPI.Intracomm) -> tuple[WaitingComm, Any]:
    """Select this rank's GPU; return a communicator for its arrays, and the module `cupy`."""
    try:
        devices.select("cuda")  # the ranks of a node take its GPUs in turn
        error = None if cuda_aware() else NOT_CUDA_AWARE
    except ConfigurationError as refusal:
        error = str(refusal)

    # If one rank cannot go on, all must stop: the others would wait for it for ever.
    for rank, message in enumerate(comm.allgather(error)):
        if message:
            sys.exit(f"rank {rank}: {message}" if comm.rank == 0 else 0)

    import cupy

    return WaitingComm(comm), cupy
