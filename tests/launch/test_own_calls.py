"""A script's collective calls between its steps, in the cases that need a job of their own."""

from __future__ import annotations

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

failures = None
with suppress(mpiddl.Diverged), mpiddl.Trainer(np.ones(4), variant) as trainer:
    trainer.step(trainer.params)
    MPI.COMM_WORLD.Barrier()
    if trainer.rank == 0:
        trainer.step(np.nan * trainer.params)
    failures = mpiddl.allreduce(0.0, op="sum", collective="auto")

if afterwards == "allreduce" or (afterwards == "make up" and failures is None):
    failures = mpiddl.allreduce(1.0, op="sum", collective="auto")
if afterwards in ("trainer", "make up"):
    mpiddl.Trainer(np.ones(4), variant).close()
print(f"failures {failures}", flush=True)
"""

# Rank 0 exits after the failure, and joins the other rank's all-reduce from an exit handler.
REPORT_AT_EXIT = """
import atexit, time
from contextlib import suppress
import numpy as np, mpiddl
from mpi4py import MPI
def report():
    print(f"sum {mpiddl.allreduce(1.0, op='sum')}", flush=True)
if MPI.COMM_WORLD.rank == 0:
    atexit.register(report)
    atexit.register(time.sleep, 0.2)
with suppress(mpiddl.Diverged), mpiddl.Trainer(np.ones(4), "local:4 / allreduce") as trainer:
    MPI.COMM_WORLD.Barrier()
    if trainer.rank == 0:
        trainer.step(np.nan * trainer.params)
    report()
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
        ("local:4 / allreduce", "1", "allreduce"),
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


def test_a_failed_rank_can_make_up_for_the_allreduce_that_it_has_skipped():
    job = launch(2, ["-c", SKIPPED_ALLREDUCE, "local:4 / allreduce", "0", "make up"])
    assert job.code == 0, job.all
    assert job.out.count("failures 1.0") == 2, job.all


def test_an_exit_handler_can_make_up_for_a_skipped_allreduce():
    job = launch(2, ["-c", REPORT_AT_EXIT])
    assert job.code == 0, job.all
    assert job.out.count("sum 2.0") == 2, job.all


def test_the_world_is_prepared_and_a_held_gil_is_explained(tmp_path):
    job = launch(2, ["-c", timeouts_on_request(tmp_path) + LATE_WORKER])
    assert "sum 2" in job.out, job.all
    assert "a collective call that holds the GIL" in job.err, job.all
    assert "mpiddl.allreduce(0.0)" in job.err, job.all
    assert "MPI4PY_RC_FAST_REDUCE=0" in job.err, job.all
