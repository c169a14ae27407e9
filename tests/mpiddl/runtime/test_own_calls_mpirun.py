"""A script's collective calls between its steps, in the cases that need a job of their own."""

import pytest

from tests.launcher import launch, mpirun, timeouts_on_request

pytestmark = [pytest.mark.slow, pytest.mark.skipif(mpirun() is None, reason="no mpirun")]

FORGOTTEN_SERVER = """
import numpy as np, mpiddl
with mpiddl.Trainer(np.ones(4), "bsp / ps:servers=1") as trainer:
    if trainer.is_worker:
        trainer.step(trainer.params)
        mpiddl.allreduce(0.0)
"""

# Rank 0 diverges after the other rank's last step, and so skips the all-reduce of the epoch.
SKIPPED_ALLREDUCE = """
import sys
from contextlib import suppress
import numpy as np
from mpi4py import MPI
import mpiddl

variant, earlier_calls, afterwards = sys.argv[1:]
for _ in range(int(earlier_calls)):
    mpiddl.allreduce(0.0, collective="auto")  # later calls wait in shared memory

with suppress(mpiddl.Diverged), mpiddl.Trainer(np.ones(4), variant) as trainer:
    trainer.step(trainer.params)
    MPI.COMM_WORLD.Barrier()
    if trainer.rank == 0:
        trainer.step(np.nan * trainer.params)
    mpiddl.allreduce(0.0, op="sum", collective="auto")

if afterwards == "trainer":
    mpiddl.Trainer(np.ones(4), variant).close()
"""

# Rank 0 diverges within a round. Each call has its own value, so that a mix gives exit code 99.
AFTER_A_FAILURE = """
import atexit
from contextlib import suppress
import numpy as np
from mpi4py import MPI
import mpiddl

world = MPI.COMM_WORLD

def mean(value, collective="halving_doubling"):
    if mpiddl.allreduce(float(value), collective=collective) != value:
        world.Abort(99)
    print("right", flush=True)

def trainer(comm=world):
    return mpiddl.Trainer(np.ones(4), "local:8 / allreduce / sgd:0.1", comm)

def fail(trainer, comm=world):
    trainer.step(trainer.params)
    comm.Barrier()
    if world.rank == 0:
        trainer.step(np.nan * trainer.params)

pair = world.Split(world.rank // 2)
"""
DIFFERENT_FAILURES = {
    "skipped call": """
with suppress(mpiddl.Diverged):  # would catch an exception of the second call
    with suppress(mpiddl.Diverged), trainer() as training:
        fail(training)
        mean(1)
    mean(100)
mean(7)
""",
    "in shared memory, with a rank of another trainer": """
mean(0, "auto")
with suppress(mpiddl.Diverged), trainer(pair) as training:
    fail(training, pair)
    mean(1, "auto")
mean(100, "auto")
""",
    "shared gradient": """
gradient = mpiddl.SharedGradient(1)
with suppress(mpiddl.Diverged), trainer() as training:
    fail(training)
    gradient.allreduce()
    world.Abort(99)
gradient.allreduce()
""",
    "the others have closed": """
def close_and_raise():
    close()
    raise mpiddl.Diverged("a non-finite gradient")
with suppress(mpiddl.Diverged):
    with trainer() as training:
        close = training._comm.close
        if world.rank == 0:
            training._comm.close = close_and_raise
    mean(1)
mean(100)
""",
}
SAME_FAILURES = """
atexit.register(mean, 0)
for comm in world, pair:
    with suppress(mpiddl.Diverged), trainer(comm) as training:
        fail(training, comm)
    mean(1)

    training = trainer(comm)  # without a block, it stays open after its failure
    with suppress(mpiddl.Diverged):
        fail(training, comm)
        training.close()
    mean(2)
    mean(3, "auto")
    mean(4, "auto")

try:
    mpiddl.allreduce(np.ones(1 + world.rank), collective="auto")
except mpiddl.ConfigurationError:
    mean(5)
"""

# Rank 1 steps while rank 0 is in its first reduction on the world, and then holds the GIL.
LATE_WORKER = """
import ctypes, numpy as np, mpiddl
from mpi4py import MPI
world = MPI.COMM_WORLD
with mpiddl.Trainer(np.ones(4), "asp / ps", world.Dup(), timeout=1) as trainer:
    for _ in range(50 * trainer.rank):
        trainer.step(trainer.params)
    print(f"sum {world.allreduce(1)}", flush=True)
    if trainer.rank == 0:
        start_timeouts()
        ctypes.PyDLL(None).sleep(600)  # holds the GIL, whatever the version of mpi4py
    while True:
        trainer.step(trainer.params)
"""

# Rank 0's thread sums on the world during the construction, and rank 1 only after it.
SUM_IN_A_THREAD = """
import numpy as np, mpiddl
from concurrent.futures import ThreadPoolExecutor
from mpi4py import MPI
world = MPI.COMM_WORLD
duplicate = world.Dup()
world.allreduce(0)
early = ThreadPoolExecutor().submit(world.allreduce, 3) if world.rank == 0 else None
with mpiddl.Trainer(np.ones(4), "ssp:1 / ps", duplicate):
    total = early.result() if early else world.allreduce(4)
    assert total == 7, total
"""

# The script has a thread and a pending barrier. Rank 1 steps during rank 0's first reduction.
BUSY_WORLD = """
import threading, numpy as np, mpiddl
from mpi4py import MPI
world = MPI.COMM_WORLD
duplicate = world.Dup()
done = threading.Event()
threading.Thread(target=lambda: done.wait(), daemon=True).start()
pending = world.Ibarrier() if world.rank == 0 else None
with mpiddl.Trainer(np.ones(4), "asp / ps", duplicate, timeout=30) as trainer:
    (pending or world.Ibarrier()).Wait()
    for _ in range(50 * trainer.rank):
        trainer.step(trainer.params)
    assert [world.allreduce(1), world.allreduce(2)] == [2, 4]
"""

# As threads might: rank 0 begins a reduction just before the barrier is added, rank 1 just after.
SUM_DURING_PREPARATION = """
import numpy as np, mpiddl
from mpi4py import MPI
world = MPI.COMM_WORLD
locks = MPI._comm_lock_table(world)
totals = []
class Interrupted(dict):
    def setdefault(self, key, lock):
        if world.rank == 1:
            locks.setdefault(key, lock)
        totals.append(world.allreduce(1))
        return locks[key]
MPI._comm_lock_table = lambda comm: Interrupted()
with mpiddl.Trainer(np.ones(4), "asp / ps", world.Dup()):
    totals.append(world.allreduce(2))
assert totals == [2, 4], totals
"""

# Rank 0 receives nothing in its first reduction, while rank 1 uses up the staleness bound.
PAUSED_NEIGHBOUR = """
import numpy as np, mpiddl
from mpi4py import MPI
with mpiddl.Trainer(np.ones(1 << 20), "ssp:4 / gossip:ring") as trainer:
    fresh = MPI.COMM_WORLD.Dup()
    for step in range(5):
        if step == 4 * trainer.rank:
            assert fresh.allreduce(1) == 2
        trainer.step(trainer.params)
"""


def test_stale_gossip_runs_ahead_of_a_neighbour_that_receives_nothing():
    job = launch(2, ["-c", PAUSED_NEIGHBOUR])
    assert job.code == 0, job.all


@pytest.mark.parametrize(
    "script",
    [SUM_IN_A_THREAD, BUSY_WORLD, SUM_DURING_PREPARATION],
    ids=["sum in a thread", "busy world", "sum during preparation"],
)
def test_a_trainer_on_a_duplicate_leaves_the_world_to_the_script(script):
    job = launch(2, ["-c", script])
    assert job.code == 0, job.all


def test_a_deadlock_in_an_allreduce_ends_the_job():
    job = launch(2, ["-c", FORGOTTEN_SERVER])
    assert job.code == 1, job.all
    assert "rank 0 in mpiddl.allreduce() after 1 steps; rank 1 in serve()" in job.err, job.all
    assert "a communicator of the workers" in job.err, job.all


@pytest.mark.parametrize(
    ("variant", "earlier_calls", "afterwards"),
    [
        ("local:4 / allreduce", "0", "trainer"),
        ("asp / ps", "1", "exit"),
    ],
)
def test_an_allreduce_that_a_failed_rank_has_skipped_ends_the_job(
    variant, earlier_calls, afterwards
):
    job = launch(2, ["-c", SKIPPED_ALLREDUCE, variant, earlier_calls, afterwards])
    assert job.code == 1, job.all
    assert "mpiddl.allreduce() waits for rank 0" in job.err, job.all
    assert "non-finite gradient" in job.err, job.all


@pytest.mark.parametrize("case", DIFFERENT_FAILURES)
def test_ranks_that_have_seen_different_failures_end_the_job_in_an_allreduce(case):
    job = launch(3, ["-c", AFTER_A_FAILURE + DIFFERENT_FAILURES[case]])
    assert job.code == 1, job.all
    assert "rank 0 may be in another call" in job.err, job.all
    assert "non-finite gradient" in job.err, job.all


def test_an_allreduce_works_after_a_failure_that_all_ranks_of_the_trainer_have_seen():
    job = launch(3, ["-c", AFTER_A_FAILURE + SAME_FAILURES])
    assert job.code == 0, job.all
    assert job.out.count("right") == 3 * 10, job.all


def test_the_world_is_prepared_and_a_held_gil_is_explained(tmp_path):
    job = launch(2, ["-c", timeouts_on_request(tmp_path) + LATE_WORKER])
    assert "sum 2" in job.out, job.all
    assert "a collective call that holds the GIL" in job.err, job.all
    assert "mpiddl.allreduce(0.0)" in job.err, job.all
    assert "MPI4PY_RC_FAST_REDUCE=0" in job.err, job.all
