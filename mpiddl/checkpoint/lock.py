"""One job at a time writes to a checkpoint folder.

Rank 0 holds the lock of system/locks.py until training ends. Readers take no lock.

Without `flock`, as on Lustre mounted without that option, nothing stops two jobs from saving to one
folder. Lustre's `localflock`, and NFS's `nolock` and `local_lock`, keep out only jobs on the same
host. On NFSv3, a dead host keeps its lock until it restarts, and the error says what to do.
"""

import os
from pathlib import Path

from mpiddl.errors import CheckpointError
from mpiddl.system.locks import LockHeld, acquire, names_file

LOCK = "mpiddl-lock"
GRACE_PERIOD = 1.0  # seconds for which the holder may still be exiting
MAX_LOCKS = 64  # locks per process: a job that saves to ever new folders releases the oldest

_locks: dict[str, int] = {}  # descriptors by folder, the most recently used last


def lock(folder: str) -> None:
    """Lock `folder`; raise CheckpointError if another process holds it, or else any OSError."""
    path = Path(folder, LOCK)
    folder = os.path.realpath(folder)
    if folder in _locks and names_file(path, _locks[folder]):  # else the folder was replaced
        _locks[folder] = _locks.pop(folder)  # now the most recently used
        return

    unlock(folder)
    if len(_locks) >= MAX_LOCKS:
        unlock(next(iter(_locks)))

    try:
        _locks[folder] = acquire(path, GRACE_PERIOD)
    except LockHeld as holder:
        raise CheckpointError(
            f"{path.parent} is the checkpoint folder of a running job ({str(holder)!r}): end that "
            "job, or give each job its own folder. On NFSv3 a host that died keeps its lock: "
            "if that host is down, or ps on it does not list that process, remove "
            f"{path} and start again. The checkpoint is not affected"
        ) from None


def unlock(folder: str) -> None:
    """Release this process's lock on `folder`, if it has one."""
    if (descriptor := _locks.pop(os.path.realpath(folder), None)) is not None:
        os.close(descriptor)


def _close_inherited() -> None:
    """Keep a forked child, such as a data loader's worker, from holding its parent's locks."""
    while _locks:
        os.close(_locks.popitem()[1])


os.register_at_fork(after_in_child=_close_inherited)
