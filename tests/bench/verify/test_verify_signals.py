"""The verification leaves no process after SIGTERM, and a killed worker is no verdict."""

import os
import signal
import subprocess
import sys
from contextlib import suppress

import pytest
from rich.console import Console

from mpiddl.system.commands import run_command
from theory.verify.command import run_tasks

pytestmark = pytest.mark.slow

PATIENCE_SECONDS = 120
ENDLESS = "import signal; print('started', flush=True); signal.pause()"
IN_WORKERS = f"""
from functools import partial
from rich.console import Console
from theory.verify.command import run_tasks
run_tasks(Console(), dict.fromkeys("ab", partial(exec, {ENDLESS!r})))
"""
IN_JOB = """
import sys
from bench.verify.__main__ import _running
with _running([sys.executable, "-c", "import signal; signal.pause()"]):
    print("started", flush=True)
"""


@pytest.mark.parametrize("program", [IN_WORKERS, IN_JOB], ids=["step 1", "step 2"])
def test_sigterm_ends_every_process(program):
    command = [sys.executable, "-c", program]
    with subprocess.Popen(command, stdout=subprocess.PIPE, start_new_session=True) as job:
        try:
            assert b"started" in job.stdout.readline()
            job.terminate()
            job.communicate(timeout=PATIENCE_SECONDS)  # each process keeps the pipe open
        finally:
            with suppress(ProcessLookupError):
                os.killpg(job.pid, signal.SIGKILL)
    assert job.returncode in (-signal.SIGTERM, 128 + signal.SIGTERM)


def die():
    os.kill(os.getpid(), signal.SIGKILL)


def test_a_killed_worker_is_an_error_of_the_system(capsys):
    assert run_command(lambda: run_tasks(Console(), {"dies": die})) == 74

    printed = capsys.readouterr()
    assert "killed" in printed.err
    assert "FAILS" not in printed.out
