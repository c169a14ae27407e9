"""A theory command whose reader has exited, as in `python -m mpiddl theory page | head`."""

import os
import subprocess
import sys

import pytest

from tests.launcher import ROOT, environment
from tests.sampling import sweep

pytestmark = pytest.mark.slow

CHECK = "theory check {log} --theorem bsp-convex --no-plot --format json"
QUICK = [CHECK, "theory list", "theory --help"]
SLOW = [
    "theory check {log} --baseline {log} --no-plot",
    "theory ask bsp-nonconvex --set L=1 Delta=1 sigma2=1 n=8",
    "theory show bsp-convex",
    "theory verify gd-convex --quick",
    "theory rates",
    "theory table",
    "theory page",
    "mpiddl theory list",
]


@pytest.mark.parametrize(
    ("command", "unbuffered"),
    [(CHECK, "1"), *((command, "") for command in sweep(quick=QUICK, full=QUICK + SLOW))],
)
def test_a_closed_pipe_ends_a_command_quietly_and_is_no_verdict(command, unbuffered, tmp_path):
    log = tmp_path / "log.csv"
    log.write_text("step,loss\n" + "".join(f"{step},{1 / (step + 1)}\n" for step in range(200)))
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "wb") as pipe:
        done = subprocess.run(
            [sys.executable, "-m", *(part.format(log=log) for part in command.split())],
            cwd=ROOT,
            env=environment() | {"PYTHONUNBUFFERED": unbuffered},
            stdout=pipe,
            stderr=subprocess.PIPE,
            text=True,
            timeout=300,
        )
    assert done.stderr == ""
    assert done.returncode in (141, -13)  # a shell reports both as 141
