"""The writer of all files that a command saves. A full disk or Ctrl-C keeps what was there.

The content goes to a temporary file, which takes the place of the old one when it is complete.

Pipes, devices and files that cannot be renamed are written directly. Permissions are kept, and a
write-protected file is refused, except for root. Commands test that before the work starts, except
for numbered models and the traces of replays.
"""

import errno
import os
import shutil
import signal
import stat
import tempfile
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import IO


def why_unwritable(path: Path, *, follow_link: bool = False) -> str | None:
    """Return why `atomic_write` would fail, or None. Commands ask before their work starts."""
    if os.path.isdir(path):
        return f"{path} is a folder: write the name of a file"
    try:
        target = _writable_target(path, follow_link)
        if not (is_stream(target) or _is_plain_file(target)):
            tempfile.TemporaryFile(dir=target.parent).close()
    except OSError as error:
        return f"{path} cannot be written: {error.strerror or error}. Correct that, or name another"
    return None


def save_text(path: Path, text: str, *, follow_link: bool = False) -> None:
    """Write `text` in UTF-8, as `atomic_write` does. A file name's invalid bytes are escaped."""
    with atomic_write(path, follow_link=follow_link) as file:
        file.write(text.encode("utf-8", "backslashreplace"))


@contextmanager
def atomic_write(path: Path, *, follow_link: bool = False) -> Iterator[IO[bytes]]:
    """Yield a binary file that replaces `path` if the block ends without an exception.

    An existing file keeps its permissions, and a write-protected one is refused. A symbolic link
    is replaced and its target left alone, unless `follow_link` is true. Devices and pipes are
    written directly. An OSError names `path`.
    """
    try:
        target = _writable_target(path, follow_link)
        if is_stream(target):
            with open(target, "ab") as stream:  # "wb" would empty a redirected /dev/stdout
                yield stream
        else:
            with _replacement(target) as file:
                yield file
    except (OSError, RuntimeError) as error:
        # After a failed write, torch.save raises a RuntimeError while it closes its archive.
        cause = error if isinstance(error, OSError) else error.__context__
        if not isinstance(cause, OSError) or cause.errno is None:
            raise
        raise OSError(cause.errno, cause.strerror, str(path)) from None


def _writable_target(path: Path, follow_link: bool) -> Path:
    """Return the path to write; raise OSError if what is there must not be replaced."""
    if follow_link and not is_stream(path):
        path = Path(os.path.realpath(path))
    if not path.parent.is_dir():
        raise OSError(errno.ENOENT, "its folder does not exist")
    if (is_stream(path) or _is_plain_file(path)) and not os.access(path, os.W_OK):
        raise OSError(errno.EACCES, "it is read-only")
    return path


def _is_plain_file(path: Path) -> bool:
    return path.is_file() and not path.is_symlink()


def is_stream(path: Path) -> bool:
    """Return whether `path` is a device, a pipe, or the name of an open file descriptor."""
    if path.is_symlink():
        return os.path.realpath(path.parent) in ("/dev", os.path.realpath("/dev/fd"))
    return path.is_char_device() or path.is_fifo()


@contextmanager
def _replacement(path: Path) -> Iterator[IO[bytes]]:
    is_file = _is_plain_file(path)
    folder = path.parent
    if is_file and not os.access(folder, os.W_OK):
        folder = Path(tempfile.gettempdir())
    temporary = folder / f".mpiddl-{os.urandom(8).hex()}.tmp"
    try:
        with _removed_on_termination(temporary), open(temporary, "xb") as file:
            if is_file:
                _copy_permissions(path, file.fileno())
            yield file
            file.flush()
            os.fsync(file.fileno())  # or a power cut could leave the new name without content
        try:
            os.replace(temporary, path)
        except OSError as error:
            # A read-only folder or a container's mount may allow writing a file, but not renaming.
            cannot_rename = error.errno in (errno.EACCES, errno.EPERM, errno.EBUSY, errno.EXDEV)
            if not (is_file and cannot_rename):
                raise
            shutil.copyfile(temporary, path)
    finally:
        with suppress(OSError):
            temporary.unlink()


@contextmanager
def _removed_on_termination(temporary: Path) -> Iterator[None]:
    """Remove the file before a signal ends the process, which would skip every `finally`."""

    def terminate(number: int, _: object) -> None:
        temporary.unlink(missing_ok=True)
        signal.signal(number, signal.SIG_DFL)
        signal.raise_signal(number)

    may_handle = threading.current_thread() is threading.main_thread()
    with ExitStack() as handlers:
        for number in (signal.SIGTERM, signal.SIGHUP):
            if may_handle and signal.getsignal(number) is signal.SIG_DFL:
                signal.signal(number, terminate)
                handlers.callback(signal.signal, number, signal.SIG_DFL)
        yield


def _copy_permissions(source: Path, descriptor: int) -> None:
    """Copy the mode, group and owner, as far as the user and the file system may."""
    status = source.stat()
    with suppress(OSError):
        os.fchmod(descriptor, stat.S_IMODE(status.st_mode))
        os.fchown(descriptor, -1, status.st_gid)
        os.fchown(descriptor, status.st_uid, -1)
