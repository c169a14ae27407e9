"""The writer of the files that commands save."""

import ast
import errno
import os
import re
import resource
import signal
import stat
import subprocess
import sys

import pytest

from mpiddl.system.saving import atomic_write, save_text, why_unwritable
from tests.launcher import ROOT


@pytest.fixture
def old(tmp_path):
    path = tmp_path / "old.json"
    path.write_text("old")
    return path


@pytest.mark.parametrize("error", [KeyboardInterrupt(), OSError(errno.ENOSPC, "full")])
def test_a_write_that_fails_halfway_keeps_what_was_there(old, error):
    def write_half():
        with atomic_write(old) as file:
            file.write(b"half")
            file.flush()
            raise error

    with pytest.raises(type(error)) as caught:
        write_half()
    assert old.read_text() == "old"
    assert list(old.parent.iterdir()) == [old]
    if isinstance(error, OSError):
        assert caught.value.filename == str(old)


def test_permissions_are_kept_and_a_new_file_gets_the_usual_ones(old):
    usual = old.stat().st_mode
    old.chmod(0o640)
    save_text(old, "new")
    assert (old.read_text(), stat.S_IMODE(old.stat().st_mode)) == ("new", 0o640)
    longest_name = old.with_name("n" * 255)
    save_text(longest_name, "new")
    assert longest_name.stat().st_mode == usual


def test_a_link_is_replaced_unless_it_is_to_be_followed(old):
    link = old.with_name("link")
    link.symlink_to(old.name)
    save_text(link, "followed", follow_link=True)
    assert (link.is_symlink(), old.read_text()) == (True, "followed")
    save_text(link, "replaced")
    assert (link.read_text(), old.read_text()) == ("replaced", "followed")


@pytest.mark.parametrize("follow_link", [False, True])
def test_pipes_and_open_descriptors_are_written_directly(old, follow_link):
    pipe = old.with_name("pipe")
    os.mkfifo(pipe)
    with open(os.open(pipe, os.O_RDONLY | os.O_NONBLOCK), "rb") as reader:
        assert why_unwritable(pipe, follow_link=follow_link) is None
        save_text(pipe, "new", follow_link=follow_link)
        assert reader.read() == b"new"
    with old.open("a") as redirected:
        assert why_unwritable(old.parent / f"/dev/fd/{redirected.fileno()}") is None
        save_text(old.parent / f"/dev/fd/{redirected.fileno()}", " new", follow_link=follow_link)
    assert old.read_text() == "old new"


def test_a_file_that_cannot_be_renamed_over_is_overwritten(old, monkeypatch):
    def refuse(*_):
        raise OSError(errno.EBUSY, "a mount point")

    monkeypatch.setattr("os.replace", refuse)
    save_text(old, "new")
    assert old.read_text() == "new"
    assert list(old.parent.iterdir()) == [old]


@pytest.mark.slow
def test_a_full_disk_under_torch_save_is_an_error_of_the_system(old):
    torch = pytest.importorskip("torch")
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (100_000, limits[1]))
    try:
        with pytest.raises(OSError, match=old.name), atomic_write(old) as file:
            torch.save(torch.zeros(100_000), file)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert old.read_text() == "old"


def run_beside(path, code):
    """Run `code` in the folder of `path`, as a user to whom permissions apply."""
    script = f"""
import os, signal
from pathlib import Path
from mpiddl.system.saving import atomic_write, save_text, why_unwritable
os.chdir({str(path.parent)!r})
path = Path({path.name!r})
if os.getuid() == 0:
    for owned in (".", path):
        os.chown(owned, 65534, -1)
    os.setuid(65534)
{code}"""
    return subprocess.run([sys.executable, "-c", script], cwd=ROOT, capture_output=True, text=True)


def test_a_protected_file_is_refused_before_the_work_and_after_it(old):
    old.chmod(0o444)
    done = run_beside(old, "print(why_unwritable(path)); save_text(path, 'new')")
    assert "old.json cannot be written: it is read-only" in done.stdout
    assert "PermissionError" in done.stderr
    assert old.read_text() == "old"


def test_in_a_read_only_folder_only_an_existing_file_is_writable(old):
    old.parent.chmod(0o555)
    done = run_beside(old, "print(why_unwritable(path), why_unwritable(Path('new')))")
    old.parent.chmod(0o755)
    assert done.stdout.startswith("None new cannot be written: Permission denied"), done.stderr


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_a_signal_leaves_no_temporary_file(old, number):
    default = f"signal.signal({number}, signal.SIG_DFL)"  # nohup would ignore one
    done = run_beside(old, f"{default}\nwith atomic_write(path): signal.raise_signal({number})")
    assert done.returncode == -number, done.stderr
    assert (list(old.parent.iterdir()), old.read_text()) == ([old], "old")


def test_the_whole_content_is_on_the_disk_before_it_replaces_the_old(old, monkeypatch):
    synced = []
    monkeypatch.setattr(os, "fsync", lambda fd: synced.append((os.fstat(fd), old.read_text())))
    save_text(old, "newer")
    assert [(status.st_size, text) for status, text in synced] == [(5, "old")]


WRITE_DIRECTLY = {  # and why they may
    "mpiddl/system/saving.py": "the writer itself",
    "bench/inputs/sharing.py": "an unnamed file in memory, which ends with the job",
    "mpiddl/checkpoint/folder.py": "a new folder, which renaming its manifest completes",
    "mpiddl/runtime/log_file.py": "appends rows",
    "mpiddl/runtime/snapshots.py": "appends models",
    "mpiddl/comm/memory.py": "shared memory",
    "mpiddl_extras/measuring/cluster/hosts.py": "the emulated hosts' own /run",
    "bench/schedules/measuring.py": "a temporary file of layer times",
    "mpiddl_extras/measuring/peers/memory.py": "/proc",
    "mpiddl_extras/measuring/peers/peaks_script.py": "/proc, and a temporary folder",
}
TAKE_A_FILE = re.compile(r".*\.(savefig|tofile|to_csv)|(np|numpy)\.save\w*|torch\.save")


def direct_writes(source):
    """Return the lines that write to anything but memory or the file of `atomic_write`."""
    nodes = list(ast.walk(ast.parse(source)))
    bindings = [(x.optional_vars, x.context_expr) for x in nodes if isinstance(x, ast.withitem)]
    bindings += [(x.targets[0], x.value) for x in nodes if isinstance(x, ast.Assign)]
    safe_files = {
        target.id
        for target, value in bindings
        if isinstance(target, ast.Name)
        and isinstance(value, ast.Call)
        and ast.unparse(value.func).endswith(("atomic_write", "BytesIO", "StringIO"))
    }
    lines = []
    for call in (node for node in nodes if isinstance(node, ast.Call)):
        name = ast.unparse(call.func)
        arguments = [*call.args, *(keyword.value for keyword in call.keywords)]
        if name.endswith((".write_text", ".write_bytes")):
            lines.append(call.lineno)
        elif name.rpartition(".")[2] == "open":
            if any(re.fullmatch(r"'([wax]|r\+)[bt+]*'", ast.unparse(x)) for x in arguments):
                lines.append(call.lineno)
        elif TAKE_A_FILE.fullmatch(name) and safe_files.isdisjoint(map(ast.unparse, arguments)):
            lines.append(call.lineno)
    return lines


@pytest.mark.slow
def test_all_of_the_source_saves_through_the_writer():
    found = {}
    for package in ("mpiddl", "mpiddl_extras", "theory", "bench"):
        for path in (ROOT / package).rglob("*.py"):
            source = path.read_text("utf-8")
            may_write = re.search(r"\.write_|open\(|\.save|\.to(file|_csv)", source)
            if may_write and (lines := direct_writes(source)):
                found[path.relative_to(ROOT).as_posix()] = lines
    assert {path: lines for path, lines in found.items() if path not in WRITE_DIRECTLY} == {}
    assert found.keys() == WRITE_DIRECTLY.keys()


@pytest.mark.parametrize(
    "line",
    [
        "path.write_text(text)",
        "open(path, mode='wb')",
        "path.open('a')",
        "figure.savefig(path)",
        "np.savez(path, x=x)",
        "torch.save(model, path)",
    ],
)
def test_a_direct_write_is_found(line):
    assert direct_writes(f"with atomic_write(path) as file: np.save(file, x)\n{line}") == [2]
