"""Receive a Python object if one has arrived, also on a fabric without matched probes."""

import threading
from typing import Any

import mpi4py
from mpi4py import MPI

# After a plain probe, another thread could take the message before this one receives it.
_plain_probe_lock = threading.RLock()


def try_receive(comm: MPI.Intracomm, tag: int = MPI.ANY_TAG) -> tuple[int, Any] | None:
    """Return the source and content of a message from any rank, or None if none has arrived.

    Like mpi4py's own `recv`, it makes no matched probe if `mpi4py.rc.recv_mprobe` is off.
    """
    status = MPI.Status()
    if mpi4py.rc.recv_mprobe not in (False, "no"):
        message = comm.improbe(MPI.ANY_SOURCE, tag, status)
        return (status.source, message.recv()) if message else None

    with _plain_probe_lock:
        if not comm.Iprobe(MPI.ANY_SOURCE, tag, status):
            return None
        return status.source, comm.recv(source=status.source, tag=status.tag)
