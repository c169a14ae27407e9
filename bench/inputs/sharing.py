"""Read-only arrays of which the ranks of a host hold one copy.

The host's first rank writes an array to a file without a name, which the others open through /proc
and map. It takes no space in /dev/shm, and Linux frees it with the last rank, also after a kill.
"""

import mmap
import os
from collections.abc import Callable
from contextlib import ExitStack, suppress
from stat import S_IRUSR
from tempfile import TemporaryFile
from typing import IO, TYPE_CHECKING, NamedTuple

import numpy as np

from mpiddl.arrays import Array
from mpiddl.comm.out_of_band import OutOfBand

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator


class _StoredArray(NamedTuple):
    """Where other processes find a float64 array."""

    path: str
    status: os.stat_result
    shape: tuple[int, ...]

    def mapped(self) -> Array | None:
        """Return the array, or None if this process cannot reach its file."""
        with suppress(OSError):
            # In another container, the same path may lead to another process.
            if os.path.samestat(os.stat(self.path), self.status):
                with open(self.path, "rb") as file:
                    memory = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
                return np.frombuffer(memory).reshape(self.shape)
        return None


def _unnamed_file() -> IO[bytes]:
    if hasattr(os, "memfd_create"):  # some builds of Python lack it
        return open(os.memfd_create("mpiddl-data"), "wb", buffering=0)
    return TemporaryFile(buffering=0)


def _store(array: Array, open_files: ExitStack) -> _StoredArray | None:
    """Write `array` to a file that only this user can read; None if that fails."""
    with suppress(OSError):
        file = open_files.enter_context(_unnamed_file())
        os.fchmod(file.fileno(), S_IRUSR)
        if file.write(np.ascontiguousarray(array).data) == array.nbytes:
            path = f"/proc/{os.getpid()}/fd/{file.fileno()}"
            return _StoredArray(path, os.fstat(file.fileno()), array.shape)
    return None


def _map_on_all(host: OutOfBand, array: Array | None) -> Array | None:
    """Return a mapping of the first rank's `array`, or None if any rank gets none; collective."""
    with ExitStack() as open_files:
        stored = host.allgather(_store(array, open_files) if host.rank == 0 else None)[0]
        mapped = stored.mapped() if stored else None
        return mapped if all(host.allgather(mapped is not None)) else None


def host_communicator(comm: MPICommunicator) -> OutOfBand | None:
    """Return the ranks of this rank's host, or None if it is alone there."""
    is_alone = comm.size == 1 or len(comm.local_ranks) == 1
    return None if is_alone else OutOfBand(comm.windows.machine)


def can_share(host: OutOfBand) -> bool:
    """Return whether the ranks of `host` can map each other's files; collective."""
    return _map_on_all(host, np.zeros(1)) is not None


def share(host: OutOfBand | None, compute: Callable[[], Array]) -> Array:
    """Return the float64 array that the first rank of `host` computes, read-only; collective.

    If they cannot share it, each rank gets a copy. `host` is None for a rank that is alone.
    """
    if host is None:
        array = compute()
    else:
        original = compute() if host.rank == 0 else None
        array = _map_on_all(host, original)
        if array is None:
            array = host.allgather(original)[0]
    array.flags.writeable = False
    return array
