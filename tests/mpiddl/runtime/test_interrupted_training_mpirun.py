"""Whole jobs that are killed, signalled, stalled or left by one rank."""

import signal
import socket
from hashlib import sha256

import pytest

import mpiddl
from tests.launcher import is_openmpi, launch, mpirun, timeouts_on_request
from tests.sampling import sweep

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(mpirun() is None, reason="no mpirun beside Python nor on PATH"),
]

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
PIPELINED = "ssp:2 / allreduce / ef+topk:0.2 / whole / adam:0.01>sgd:1"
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
import sys, threading, time, numpy as np, mpiddl
from mpi4py.MPI import COMM_WORLD as world
t = mpiddl.Trainer(np.ones(100_000), "bsp / gossip:ring", {})
if t.rank == 1:
    {}
{}
"""
STEP = "t.step(t.params)"
STALL = "start_timeouts(); time.sleep(3600)"
THREAD = "threading.Thread(target=time.sleep, args=[3600]).start()\n    "
POOL = "import concurrent.futures as f; f.ThreadPoolExecutor().submit(time.sleep, 3600)\n    "
FINALIZE = "from mpi4py.MPI import Finalize\n    try: {}['label']\n    finally: Finalize()"


@pytest.mark.parametrize(
    ("options", "fault", "others", "message"),
    [
        ("", THREAD + "raise KeyError('label')", "world.Barrier()", "KeyError: 'label'"),
        ("", POOL + "with t: sys.exit('bad data')", "world.Barrier()", "bad data"),
        ("", FINALIZE, STEP, "KeyError: 'label'"),
        ("", "sys.exit(0)", STEP, "rank 1 called close() after 0 rounds"),
        (
            "warn_after=0.1, timeout=2",
            "start_timeouts(); time.sleep(3600)",
            STEP,
            "raise timeout=2",
        ),
    ],
)
def test_a_rank_that_leaves_or_stalls_ends_the_job(options, fault, others, message, tmp_path):
    job = launch(2, ["-c", timeouts_on_request(tmp_path) + LEAVE.format(options, fault, others)])
    assert job.code != 0, job.all
    assert message in job.err, job.all
    if options:
        report = next(line for line in job.err.splitlines() if line.startswith("mpiddl: rank 0"))
        assert "no progress" in report, job.all
        assert "recv from" in report, job.all
        assert f"Held up by rank 1 on host {socket.gethostname()} (" in report, job.all


def test_a_forgotten_close_is_made_at_exit():
    job = launch(2, ["-c", LEAVE.format("", "pass", STEP)])
    assert (job.code, job.err) == (0, ""), job.all


FINALIZED = """
import sys, threading, numpy as np, mpiddl
from mpi4py import MPI
trainers = [mpiddl.Trainer(np.zeros(3), f"{one} / sgd:1") for one in ("ssp:2 / ps", "local:2")]
for t in trainers:
    t.step(np.full(3, t.rank + 1.0))
    t.autosave(sys.argv[1])
MPI.Finalize()
for thread in set(threading.enumerate()) - {threading.current_thread()}:
    thread.join()
assert [t.params[0] for t in trainers] == [-1.5, -1.5]
"""


def test_finalizing_mpi_closes_the_trainers_and_ends_their_threads(tmp_path):
    job = launch(2, ["-c", FINALIZED, str(tmp_path)])
    assert (job.code, job.err) == (0, ""), job.all


IN_A_THREAD = """
import threading
from mpi4py import MPI

def train():
    threading.main_thread().join()
    import numpy as np, mpiddl
    t = mpiddl.Trainer(np.zeros(3), "bsp / sgd:1")
    t.step(np.ones(3))
    print(t.params[0])

threading.Thread(target=train).start()
"""


def test_a_thread_can_train_after_the_main_thread_has_ended():
    job = launch(1, ["-c", IN_A_THREAD])
    assert (job.code, job.out, job.err) == (0, "-1.0\n", ""), job.all


TIMEOUT = """
import os, signal, sys, time, numpy as np, mpiddl
from mpi4py.MPI import COMM_WORLD as world
interface, variant, frozen = sys.argv[1], mpiddl.Variant.parse(sys.argv[2]), len(sys.argv) > 3
workers, limits = world.size - variant.architecture.servers, dict(warn_after=None, timeout=3)
ends = [10**5] * workers if frozen else [5] * (workers - 1) + [100]

def pause(step):
    if (world.rank, step) == (1, 3):
        start_timeouts()
    if frozen and (world.rank, step) == (1, 3):
        os.kill(os.getpid(), signal.SIGSTOP)
    time.sleep(0 if frozen else 0.05)

if interface == "run":
    ends = None if frozen else ends
    problem = mpiddl.problem("nc", workers)
    job = mpiddl.Run(variant, problem, 100, rounds_per_worker=ends, curve=False)
    mpiddl.run(job, callback=lambda progress: pause(progress.round), **limits)
else:
    with mpiddl.Trainer(np.ones(8), variant, **limits) as t:
        for step in range(ends[t.rank] if t.is_worker else 0):
            pause(step)
            t.step(t.params)
"""


@pytest.mark.sampled
@pytest.mark.parametrize("interface", ["run", "Trainer"])
@pytest.mark.parametrize(
    "variant",
    [
        "ssp:2 / ps:servers=1",
        "bsp / allreduce:ring",
        "ssp:1 / allreduce:quorum=majority",
        "asp / gossip:ring",
        "asp / pairwise:ring",
    ],
)
def test_a_timeout_names_the_frozen_rank_and_its_host(interface, variant, request, tmp_path):
    job = launch(4, ["-c", timeouts_on_request(tmp_path) + TIMEOUT, interface, variant, "frozen"])
    assert job.code != 0, job.all
    assert f"rank 1 on host {socket.gethostname()}" in job.err, job.all
    if variant == "asp / gossip:ring" and not is_openmpi():
        reason = "the frozen rank's neighbours cannot send, so they are named too: see clusters.md"
        request.applymarker(pytest.mark.xfail(reason=reason, strict=True))
    assert f"Held up by rank 1 on host {socket.gethostname()} (" in job.err, job.all


@pytest.mark.sampled
@pytest.mark.parametrize("interface", ["run", "Trainer"])
@pytest.mark.parametrize("variant", ["asp / ps:servers=1", "bsp / ps:servers=1"])
def test_no_timeout_while_another_worker_trains(interface, variant, tmp_path):
    job = launch(3, ["-c", timeouts_on_request(tmp_path) + TIMEOUT, interface, variant])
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
