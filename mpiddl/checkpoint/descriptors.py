"""Read the files of more ranks than a process may have open.

A file that stays open remains readable if a later save removes it. So as many stay open as fit in
the lower half of the process's descriptors, and each of the others is opened for every read.
"""

import errno
import io
import os
import resource
from pathlib import Path
from typing import Any, BinaryIO, cast

from mpiddl.errors import CheckpointError

SHORTAGES = errno.EMFILE, errno.ENFILE, errno.ENOMEM
BUFFER_BYTES = 4096  # for each rank's file; Python's default is 128 KiB


class DamagedCheckpoint(CheckpointError):
    """A file is missing or damaged, so another checkpoint may be tried."""


def open_one_of_many(path: Path) -> BinaryIO:
    """Open `path` for reading, however many files have been opened in this way."""
    file = open(path, "rb", BUFFER_BYTES)
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    if limit == resource.RLIM_INFINITY or file.fileno() < limit // 2:  # the lowest free number
        return file
    with file:
        return cast(BinaryIO, _ReopenedFile(path, os.fstat(file.fileno())))


def raise_if_shortage(error: BaseException) -> None:
    """Raise if `error` comes from a lack of descriptors or memory, and so is no sign of damage."""
    if isinstance(error, MemoryError):
        raise error
    if isinstance(error, OSError) and error.errno in SHORTAGES:
        remedy = "free some memory" if error.errno == errno.ENOMEM else "close some files"
        raise CheckpointError(
            f"this process cannot open the checkpoint now ({error}): {remedy}, or raise the limit "
            "with ulimit. The checkpoint is not affected"
        ) from None


class _ReopenedFile(io.RawIOBase):
    """A file that needs a descriptor only during a read."""

    def __init__(self, path: Path, status: os.stat_result) -> None:
        self.name = str(path)
        self._size = status.st_size
        self._modified = status.st_mtime_ns
        self._position = 0

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        origins = {os.SEEK_SET: 0, os.SEEK_CUR: self._position, os.SEEK_END: self._size}
        if (position := origins[whence] + offset) < 0:
            raise OSError(errno.EINVAL, os.strerror(errno.EINVAL), self.name)
        self._position = position
        return position

    def readinto(self, buffer: Any) -> int:
        try:
            with open(self.name, "rb", buffering=0) as file:
                if os.fstat(file.fileno()).st_mtime_ns == self._modified:
                    file.seek(self._position)
                    count = file.readinto(buffer)
                    self._position += count
                    return count
        except FileNotFoundError:
            pass
        except OSError as error:
            raise_if_shortage(error)  # zipfile would report an OSError as a bad archive
            raise
        raise DamagedCheckpoint(f"{self.name} was replaced while it was read: load again")
