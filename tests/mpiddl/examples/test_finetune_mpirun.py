"""The language-model example, with a tiny configuration: killed, then resumed."""

from importlib.util import find_spec

import pytest

from tests.launcher import launch, mpirun

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(
        not (mpirun() and find_spec("torch") and find_spec("transformers")),
        reason="needs mpirun, PyTorch and transformers",
    ),
]

# One job runs all methods, since the imports take longer than the training.
SCRIPT = """
import os, sys
from mpiddl.examples import finetune_gpt2 as example

def train(method, steps, folder):
    options = f"--model tiny --every 3 --method {method} --steps {steps} --checkpoint".split()
    example.main([*options, os.path.join(sys.argv[1], folder + method)])

def dying(rows, rank, step, batch=example.batch):
    if (rank, step) == (1, 7):
        os.kill(os.getpid(), 9)
    return batch(rows, rank, step)

if sys.argv[2] == "first":
    train("bsp", 7, "resumed")
    train("powersgd", 7, "resumed")
    train("adaptive_loco", 7, "resumed")
    train("sparse_loco", 7, "resumed")
    example.batch = dying
    train("diloco", 10, "resumed")
for folder in ("resumed", "whole"):
    for method in example.METHODS:
        train(method, 10, folder)
"""


def test_each_method_resumes_to_the_same_weights(tmp_path):
    killed = launch(2, ["-c", SCRIPT, str(tmp_path), "first"])
    assert killed.code != 0, killed.all
    assert "Traceback" not in killed.err, killed.all
    job = launch(2, ["-c", SCRIPT, str(tmp_path), "second"])
    assert job.code == 0, job.all
    assert (job.out.count("step 6:"), job.out.count("step 7:")) == (5, 10)
    finals = [line for line in job.out.splitlines() if "weights" in line]
    assert finals[:5] == finals[5:]
    assert len(set(finals)) == 5
