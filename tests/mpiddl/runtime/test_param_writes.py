"""A script that writes to read-only parameters is told the remedy once, however it ends."""

import subprocess
import sys

import pytest

from tests.launcher import ROOT, environment

TRAINER = "mpiddl.Trainer(numpy.ones(2), 'diloco')"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("script", "times"),
    [
        (f"trainer = {TRAINER}; trainer.params[0] = 7", 1),
        (f"with {TRAINER} as trainer: trainer.params[0] = 7", 1),
        (f"trainer = {TRAINER}; int('seven')", 0),
    ],
)
def test_an_uncaught_write_names_the_constructor(script, times):
    command = [sys.executable, "-c", f"import mpiddl, numpy\n{script}"]
    job = subprocess.run(command, capture_output=True, text=True, env=environment(), cwd=ROOT)
    assert job.returncode == 1
    assert job.stderr.count("constructor") == times, job.stderr
