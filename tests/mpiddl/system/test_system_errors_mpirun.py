"""Ctrl-C and errors of the operating system end every command with one line and no verdict."""

import errno
import subprocess
import sys

import pytest

from mpiddl.__main__ import main
from mpiddl.errors import Timeout
from tests.launcher import ROOT, environment, launch

pytestmark = pytest.mark.slow

FULL_DISK_ON_RANK_0 = """
import sys
from mpi4py import MPI
import bench.__main__

def execute(argv):
    if MPI.COMM_WORLD.rank == 0:
        raise OSError(28, "No space left on device", "out/rules.json")
    MPI.COMM_WORLD.Barrier()

bench.__main__._execute = execute
sys.exit(bench.__main__.main(["rule"]))
"""


@pytest.mark.parametrize(
    ("words", "module"),
    [
        ("theory list", "theory.__main__"),
        ("theory prove", "mpiddl_extras.rules.commands.prove.command"),
        ("bench list", "mpiddl.bench"),
        ("launch train.py", "mpiddl_extras.launch.command"),
    ],
)
@pytest.mark.parametrize(
    ("error", "code", "message"),
    [
        (KeyboardInterrupt(), 130, "mpiddl: interrupted"),
        (OSError(errno.ENOSPC, "No space left", "a.json"), 74, "'a.json': No space left"),
        (Timeout("no answer"), 1, "mpiddl: error: no answer"),
    ],
)
def test_all_commands_share_the_handler(words, module, error, code, message, monkeypatch, capsys):
    def fail(_):
        raise error

    monkeypatch.setattr(f"{module}.main", fail)
    assert main(words.split()) == code
    (line,) = capsys.readouterr().err.splitlines()
    assert message in line


def test_an_error_on_one_rank_ends_those_that_wait_for_it():
    job = launch(2, ["-c", FULL_DISK_ON_RANK_0])
    assert job.code == 74, job.all
    assert job.err.count("'out/rules.json': No space left on device") == 1
    assert "Traceback" not in job.err


@pytest.mark.skipif(sys.platform != "linux", reason="needs /dev/full")
def test_output_to_a_full_disk():
    with open("/dev/full", "w") as full:
        done = subprocess.run(
            [sys.executable, "-m", "mpiddl", "bench", "list"],
            cwd=ROOT,
            env=environment(),
            stdout=full,
            stderr=subprocess.PIPE,
            text=True,
        )
    assert (done.returncode, done.stderr.count("\n")) == (74, 1), done.stderr


def test_the_module_theory_has_the_command_prove():
    command = [sys.executable, "-m", "theory", "prove", "--help"]
    done = subprocess.run(command, cwd=ROOT, env=environment(), capture_output=True, text=True)
    assert (done.returncode, "--save" in done.stdout) == (0, True), done.stderr
