"""A job that trains with a rule ends with the cause if one rank fails."""

import pytest

from tests.launcher import launch, mpirun

pytest.importorskip("torch")
pytestmark = [pytest.mark.slow, pytest.mark.skipif(mpirun() is None, reason="no mpirun")]

SCRIPT = """
import torch
from mpi4py import MPI
from mpiddl.pytorch import RuleOptimizer
from mpiddl_extras.rules.runtime import session

session.ERROR_WAIT = 0.1
model = torch.nn.Linear(2, 1)
optimizer = RuleOptimizer(model, "local_sgd", 0.1)
model(torch.ones(2) / optimizer.rank).backward()
optimizer.step()
MPI.COMM_WORLD.Barrier()
"""


def test_a_rank_that_diverges_ends_the_job_while_the_other_waits_in_the_script():
    job = launch(2, ["-c", SCRIPT])
    assert job.code != 0
    assert "rank 0 diverged after 0 steps" in job.all


# Rank 0 waits in the optimizer for rank 1. Its watchdog's clock gains 0.5 s at each reading.
BLOCKED = """
from itertools import count
from types import SimpleNamespace

import torch
from mpi4py import MPI
from mpiddl.comm import watchdog
from mpiddl.pytorch import RuleOptimizer

model = torch.nn.Linear(2, 1)
optimizer = RuleOptimizer(model, "sgd", 0.1, timeout=90)
if optimizer.rank == 1:
    MPI.COMM_WORLD.Barrier()
watchdog.time = SimpleNamespace(monotonic=count(step=0.5).__next__)
model(torch.ones(2)).backward()
"""


@pytest.mark.parametrize("last_line", ["optimizer.step()", ""], ids=["in a step", "at its exit"])
def test_a_rank_that_waits_for_one_in_the_script_reports_it_and_times_out(last_line):
    job = launch(2, ["-c", BLOCKED + last_line])
    assert job.code != 0
    assert "mpiddl: rank 0 has waited 60.0 s" in job.all
    assert "rank 0 has waited 90.0 s" in job.all
    assert "raise timeout=90" in job.all
