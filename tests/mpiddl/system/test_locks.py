"""The lock of checkpoints and result folders, on emulated file systems and for other users."""

import errno
import fcntl
import os
import stat
from contextlib import ExitStack

import pytest

from mpiddl.system.locks import NO_LOCKS, LockHeld, acquire, names_file


@pytest.fixture
def path(tmp_path):
    return tmp_path / "lock"


@pytest.fixture
def hold():
    """Acquire locks until the test ends."""
    with ExitStack() as held:

        def hold(path):
            descriptor = acquire(path)
            held.callback(os.close, descriptor)
            return descriptor

        yield hold


def failing(number):
    def call(*_):
        raise OSError(number, os.strerror(number))

    return call


@pytest.fixture(params=["local", "NFS"])
def file_system(request, monkeypatch):
    """NFS gives EACCES for a held lock, and an exclusive lock only to a writer."""
    flock = fcntl.flock

    def as_on_nfs(descriptor, kind):
        is_reader = fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDONLY
        if is_reader and kind & fcntl.LOCK_EX:
            failing(errno.EBADF)()
        try:
            flock(descriptor, kind)
        except BlockingIOError:
            failing(errno.EACCES)()

    if request.param == "NFS":
        monkeypatch.setattr(fcntl, "flock", as_on_nfs)


def give_away(path, monkeypatch, may_read=True):
    """Make the file that is now at `path` another user's, which also holds for root."""
    os.link(path, theirs := path.with_name("theirs"))
    open_file = os.open

    def open_as_another_user(name, flags, *mode):
        is_theirs = name == path and path.exists() and path.samefile(theirs)
        if is_theirs and (flags & os.O_RDWR or not may_read):
            failing(errno.EACCES)()
        return open_file(name, flags, *mode)

    monkeypatch.setattr(os, "open", open_as_another_user)


@pytest.mark.usefixtures("file_system")
@pytest.mark.parametrize("owner", ["same user", "another user", "another user in a sticky folder"])
def test_a_lock_blocks_until_it_is_released(owner, path, hold, monkeypatch):
    first = acquire(path)
    if owner != "same user":
        give_away(path, monkeypatch)
    if "sticky" in owner:
        monkeypatch.setattr(os, "unlink", failing(errno.EPERM))
    with pytest.raises(LockHeld, match=str(os.getpid())):
        acquire(path)

    os.close(first)
    assert names_file(path, hold(path))
    with open(path, "r+") as owners, pytest.raises(OSError):  # noqa: PT011
        fcntl.flock(owners, fcntl.LOCK_EX | fcntl.LOCK_NB)


def test_a_lock_that_cannot_be_tested_is_refused(path, hold, monkeypatch):
    hold(path)
    give_away(path, monkeypatch, may_read=False)
    with pytest.raises(PermissionError, match="remove it"):
        acquire(path)


@pytest.mark.parametrize(("folder", "file"), [(0o700, 0o644), (0o770, 0o664), (0o777, 0o666)])
def test_all_who_may_write_to_the_folder_may_lock_it(folder, file, path, hold):
    path.parent.chmod(folder)
    path.touch(0o600)  # as under a strict umask
    hold(path)
    assert stat.S_IMODE(path.stat().st_mode) == file


def test_a_lock_blocks_where_its_file_cannot_be_read_or_written(path, hold, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(os, "write", failing(errno.ENOSPC))
        patch.setattr(os, "read", failing(errno.EACCES))  # as on SMB
        hold(path)
        with pytest.raises(LockHeld):
            acquire(path)


@pytest.mark.parametrize("number", sorted({*NO_LOCKS}))
def test_a_file_system_without_locks_refuses_nothing(number, path, hold, monkeypatch):
    monkeypatch.setattr(fcntl, "flock", failing(number))
    assert hold(path) != hold(path)


def test_any_other_error_is_raised(path, monkeypatch):
    monkeypatch.setattr(fcntl, "flock", failing(errno.EIO))
    with pytest.raises(OSError, match=os.strerror(errno.EIO)):
        acquire(path)


def test_a_file_that_its_holder_removes_is_created_again(path, hold, monkeypatch):
    flock = fcntl.flock

    def once_removed(descriptor, kind):
        path.unlink()
        monkeypatch.setattr(fcntl, "flock", flock)
        flock(descriptor, kind)

    monkeypatch.setattr(fcntl, "flock", once_removed)
    assert names_file(path, hold(path))
