"""One job at a time writes to a checkpoint folder.

Rank 0 holds a `flock` on a file in the folder, which the system releases however the process ends.
On NFSv3, however, the server keeps the locks of a host that died until that host restarts.
Readers take no lock. Where the file system has no locks, nothing is refused.
"""

import fcntl
import os
import time
from contextlib import suppress
from pathlib import Path

from mpiddl.errors import CheckpointError
from mpiddl.system.symlinks import remove_link

LOCK = "mpiddl-lock"
GRACE_PERIOD = 1.0  # seconds for which the holder may still be exiting
MAX_LOCKS = 64  # locks per process: a job that saves to ever new folders releases the oldest

_locks: dict[str, int] = {}  # descriptors by folder, the most recently used last


def lock(folder: str) -> None:
    """Lock `folder` for this process; raise CheckpointError if another process holds it."""
    path = Path(folder, LOCK)
    folder = os.path.realpath(folder)
    with suppress(KeyError, OSError):
        if os.path.samestat(os.fstat(_locks[folder]), path.stat()):  # else the folder was replaced
            _locks[folder] = _locks.pop(folder)  # now the most recently used
            return

    unlock(folder)
    if len(_locks) >= MAX_LOCKS:
        unlock(next(iter(_locks)))

    with suppress(OSError):  # no locks here, or no permission, which saving reports
        path.parent.mkdir(parents=True, exist_ok=True)
        descriptor = os.open(remove_link(path), os.O_RDWR | os.O_CREAT, 0o666)
        _locks[folder] = descriptor
        if not _acquire(descriptor):
            holder = os.read(descriptor, 200).decode(errors="replace")
            unlock(folder)
            raise CheckpointError(
                f"{path.parent} is the checkpoint folder of a running job ({holder!r}): end that "
                "job, or give each job its own folder. On NFSv3 a host that died keeps its lock: "
                "if that host is down, or ps on it does not list that process, remove "
                f"{path} and start again. The checkpoint is not affected"
            )

        os.ftruncate(descriptor, 0)
        os.write(descriptor, f"process {os.getpid()} on {os.uname().nodename}".encode())


def _acquire(descriptor: int) -> bool:
    deadline = time.monotonic() + GRACE_PERIOD
    while True:
        with suppress(BlockingIOError):
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            return True
        if time.monotonic() > deadline:
            return False
        time.sleep(0.05)


def unlock(folder: str) -> None:
    """Release this process's lock on `folder`, if it has one."""
    if (descriptor := _locks.pop(os.path.realpath(folder), None)) is not None:
        os.close(descriptor)


def _close_inherited() -> None:
    """Keep a forked child, such as a data loader's worker, from holding its parent's locks."""
    while _locks:
        os.close(_locks.popitem()[1])


os.register_at_fork(after_in_child=_close_inherited)
