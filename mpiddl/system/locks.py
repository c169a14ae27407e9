"""The lock file that keeps a second job out of a folder of checkpoints or results.

The system releases a `flock` however the process ends. On NFSv3, however, the server keeps the
locks of a host that died until that host restarts. Only where the file system has no locks does a
job go on without one.
"""

import errno
import fcntl
import os
import time
from contextlib import ExitStack, suppress
from pathlib import Path

from mpiddl.system.symlinks import remove_link

ENOTSUPP = 524  # Linux's internal code, which Cray's DVS passes on
NO_LOCKS = errno.ENOSYS, errno.EOPNOTSUPP, errno.ENOTSUP, errno.ENOLCK, ENOTSUPP
HELD = errno.EAGAIN, errno.EACCES  # NFS may give the latter


class LockHeld(Exception):
    """Another process holds the lock. The message is that process's name, if it can be read."""


def acquire(path: Path, patience: float = 0) -> int:
    """Lock the file `path`, and return a descriptor. Closing that releases the lock.

    Raise LockHeld after `patience` seconds, and OSError if the file cannot be created or locked.
    """
    deadline = time.monotonic() + patience
    path.parent.mkdir(parents=True, exist_ok=True)
    while True:
        descriptor, is_writable = _open(remove_link(path))
        with ExitStack() as unless_locked:
            unless_locked.callback(os.close, descriptor)
            while not _try_lock(descriptor):
                if time.monotonic() >= deadline:
                    raise LockHeld(_holder(descriptor))
                time.sleep(0.05)

            if not names_file(path, descriptor):  # its holder has removed it
                continue
            if is_writable:
                _sign(descriptor, path.parent)
            else:  # another user has released it, so replace it unless the folder forbids that
                with suppress(PermissionError):
                    path.unlink()
                    continue
            unless_locked.pop_all()
            return descriptor


def names_file(path: Path, descriptor: int) -> bool:
    """Return whether `path` is still the file that `descriptor` has open."""
    try:
        return os.path.samestat(os.fstat(descriptor), path.stat())
    except OSError as error:
        if error.errno in (errno.ENOENT, errno.ESTALE):
            return False
        raise


def _open(path: Path) -> tuple[int, bool]:
    """Return a descriptor of the lock file, and whether it is open for writing."""
    try:
        return os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o666), True
    except PermissionError:
        if not path.exists():
            raise
    try:
        return os.open(path, os.O_RDONLY | os.O_NOFOLLOW), False
    except PermissionError as error:
        reason = "it is another user's private lock: remove it if their job has ended"
        raise PermissionError(error.errno, reason, str(path)) from None


def _try_lock(descriptor: int, kind: int = fcntl.LOCK_EX) -> bool:
    """Return False if another process holds the lock."""
    try:
        fcntl.flock(descriptor, kind | fcntl.LOCK_NB)
    except OSError as error:
        if error.errno in HELD:
            return False
        if error.errno == errno.EBADF and kind == fcntl.LOCK_EX:
            return _try_lock(descriptor, fcntl.LOCK_SH)  # all that NFS grants to a reader
        if error.errno not in NO_LOCKS:
            raise
    return True


def _sign(descriptor: int, folder: Path) -> None:
    """Name this process in the lock file, and open the file to all who may write to `folder`."""
    with suppress(OSError):  # only its owner may
        os.fchmod(descriptor, 0o644 | folder.stat().st_mode & 0o022)
    with suppress(OSError):  # the lock also holds on a full disk
        os.ftruncate(descriptor, 0)
        os.write(descriptor, f"process {os.getpid()} on {os.uname().nodename}".encode())


def _holder(descriptor: int) -> str:
    with suppress(OSError):  # SMB forbids reading a locked file
        return os.read(descriptor, 200).decode(errors="replace")
    return "an unknown process"
