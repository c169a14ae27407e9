"""Whole jobs that are killed, signalled, stalled or left by one rank."""

from __future__ import annotations

import signal
from hashlib import sha256

import pytest

import mpiddl
from tests.launcher import launch, mpirun
from tests.sampling import sweep

pytestmark = pytest.mark.skipif(mpirun() is None, reason="no mpirun beside Python nor on PATH")

ROUNDS = 40
TRAIN = f"""
import hashlib, os, random, sys, threading
from mpi4py.MPI import COMM_WORLD as world
import mpiddl

interface, text, folder = sys.argv[1:4]
every, number, victim, at = map(int, sys.argv[4:])
variant = mpiddl.Variant.parse(text)
problem = mpiddl.problem("nc", world.size - variant.architecture.servers, seed=0, layers=2)
pids, trained = world.allgather(os.getpid()), []
workers = world.Split(world.rank < problem.workers)

def after(step):
    trained.append(step)
    if world.rank == 0 and len(trained) == at:
        if number == 9:
            threading.Timer(random.random() / 50, os.kill, (pids[victim], 9)).start()
        else:
            os.kill(pids[victim], number)
    if world.rank == 0 and 0 < at < len(trained) - 3:
        threading.Event().wait(0.5)  # the job must not finish before the signal arrives

if interface == "run":
    job = mpiddl.Run(variant, problem, {ROUNDS})
    options = dict(checkpoint=folder, checkpoint_every=every)
    x = mpiddl.run(job, callback=lambda p: after(p.clock), **options).x
else:
    with mpiddl.Trainer(problem.start(), variant) as t:
        if mpiddl.has_checkpoint(folder):
            t.load(folder)
        x, g = t.params, problem.start()
        while t.is_worker and t.steps < {ROUNDS}:
            list(problem.gradient(x, problem.batch(t.rank, t.steps), g))
            t.step(g)
            t.autosave(folder, every)
            after(t.steps)
            workers.Barrier()  # a collective of the user's
if world.rank == 0:
    print(trained[0], hashlib.sha256(x).hexdigest())
"""
PIPELINED = "ssp:2 / allreduce / ef+topk:0.2 / whole / adam:0.01"
SERVED = "bsp / ps:servers=1 / ef+qsgd:4 / whole / sgd:0.05>momentum:0.5"


def start(interface, variant, folder, every, number=0, victim=0, at=0):
    arguments = interface, variant, folder, every, int(number), victim, at
    return launch(3, ["-c", TRAIN, *map(str, arguments)])


def assert_resumes(interface, text, folder, after):
    job, variant = start(interface, text, folder, 1000), mpiddl.Variant.parse(text)
    assert job.code == 0, job.all
    problem = mpiddl.problem("nc", 3 - variant.architecture.servers, seed=0, layers=2)
    expected = mpiddl.simulate(mpiddl.Run(variant, problem, ROUNDS))[0].x
    first, digest = job.out.split()
    assert int(first) > after
    assert digest == sha256(expected).hexdigest()


@pytest.mark.sampled(most=1)
@pytest.mark.parametrize(("interface", "variant"), [("run", SERVED), ("Trainer", PIPELINED)])
def test_resume_after_kill_9_at_random_moments(interface, variant, tmp_path):
    for attempt in range(sweep(quick=1, full=5)):
        job = start(interface, variant, tmp_path, 1, signal.SIGKILL, attempt % 3, at=2)
        assert job.code != 0, job.all
    assert_resumes(interface, variant, tmp_path, after=2)


@pytest.mark.sampled
@pytest.mark.parametrize("interface", ["run", "Trainer"])
@pytest.mark.parametrize("variant", [PIPELINED, SERVED])
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT, signal.SIGUSR1])
def test_a_signal_to_one_rank_saves_on_all(interface, variant, number, tmp_path):
    job = start(interface, variant, tmp_path, 1000, number, victim=2, at=9)
    assert job.code == 128 + number, job.all
    assert "Traceback" not in job.err, job.all
    assert job.err.count(f"stopped by {number.name}; saved a checkpoint") == 1, job.all
    assert_resumes(interface, variant, tmp_path, after=8)


LEAVE = """
import sys, time, numpy as np, mpiddl
from mpi4py.MPI import COMM_WORLD as world
t = mpiddl.Trainer(np.ones(100_000), "bsp / gossip:ring", {})
if t.rank == 1:
    {}
{}
"""
STEP = "t.step(t.params)"


@pytest.mark.parametrize(
    ("options", "fault", "others", "message"),
    [
        ("", "raise KeyError('label')", "world.Barrier()", "KeyError: 'label'"),
        ("", "with t: sys.exit('bad data')", "world.Barrier()", "bad data"),
        ("", "sys.exit(0)", STEP, "rank 1 called close() after 0 rounds"),
        ("warn_after=0.1, timeout=2", "time.sleep(3600)", STEP, "raise timeout=2"),
    ],
)
def test_a_rank_that_leaves_or_stalls_ends_the_job(options, fault, others, message):
    job = launch(2, ["-c", LEAVE.format(options, fault, others)])
    assert job.code != 0, job.all
    assert message in job.err, job.all
    if options:
        report = next(line for line in job.err.splitlines() if line.startswith("mpiddl: rank 0"))
        assert "no progress" in report, job.all
        assert "recv from" in report, job.all


def test_a_forgotten_close_is_made_at_exit():
    job = launch(2, ["-c", LEAVE.format("", "pass", STEP)])
    assert (job.code, job.err) == (0, ""), job.all


LATE_SIGNAL = """
import os, signal, sys, numpy as np, mpiddl
with mpiddl.Trainer(np.ones(3), "bsp") as t:
    t.autosave(sys.argv[1])
    if not (child := os.fork()):
        signal.raise_signal(signal.SIGUSR1)
        signal.raise_signal(signal.SIGTERM)
        os._exit(0)
    print("child:", os.waitpid(child, 0)[1], flush=True)
    signal.raise_signal(signal.SIGTERM)
print("survived")
"""


def test_sigterm_is_swallowed_neither_in_a_child_nor_after_the_last_step(tmp_path):
    job = launch(1, ["-c", LATE_SIGNAL, str(tmp_path)])
    assert "child: 15" in job.out, job.all
    assert "survived" not in job.out, job.all
