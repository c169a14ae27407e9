"""Jobs whose ranks have different versions, arrive late, or do not share the checkpoint folder."""

import socket

import pytest

import mpiddl
from tests.launcher import launch, mpirun, timeouts_on_request

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(mpirun() is None, reason="no mpirun beside Python nor on PATH"),
]

HOST = socket.gethostname()
PRELUDE = """
import os, sys, time, numpy as np, mpiddl
from mpi4py import MPI
world = MPI.COMM_WORLD
def trainer(variant="bsp", **options):
    return mpiddl.Trainer(np.ones(8), variant, **options)
def run(variant="bsp", **options):
    variant = mpiddl.Variant.parse(variant)
    problem = mpiddl.problem("nc", world.size - variant.architecture.servers, seed=0)
    return mpiddl.run(mpiddl.Run(variant, problem, 3), **options)
"""
# The releases without a version check start with this collective, then wait for the others.
EARLIER = """
    import mpiddl.comm.mpi
    def earlier(comm):
        comm._same_repr((1 << 30, "auto", False))
        comm.rendezvous()
    mpiddl.comm.mpi.require_same_version = earlier
"""


def test_different_versions_are_named_on_all_ranks():
    program = """
if world.rank == 2: mpiddl.__version__ += "1"
for start in trainer, run, mpiddl.MPICommunicator:
    try: start()
    except mpiddl.ConfigurationError as error: os.write(1, f"{error}\\n".encode())
"""
    job, version = launch(3, ["-c", PRELUDE + program]), mpiddl.__version__
    expected = f"{version} on host {HOST} (ranks 0, 1); {version}1 on host {HOST} (rank 2)"
    assert (job.code, job.out.count(expected)) == (0, 9), job.all


def test_a_release_that_does_not_state_its_version_ends_the_job():
    job = launch(2, ["-c", f"{PRELUDE}if world.rank:{EARLIER}trainer()"])
    assert job.code != 0, job.all
    assert f"on host {HOST} (rank 0); an earlier version (rank 1)" in job.err, job.all


@pytest.mark.parametrize(
    ("late", "start"),
    [
        ("stall()", "try: trainer(**limits)\nfinally: MPI.Finalize()"),
        ("stall()", "run(**limits)"),
        ("mpiddl.Variant.check = stall", "trainer(**limits)"),
        ("mpiddl.Trainer._broadcast = stall", "trainer(**limits)"),
    ],
)
def test_the_waits_of_set_up_obey_the_timeout(late, start, tmp_path):
    program = f"""
def stall(*_, **__):
    start_timeouts()
    time.sleep(3600)
limits = dict(warn_after=0.1, timeout=0.5)
if world.rank == 0: {late}
{start}
"""
    job = launch(2, ["-c", PRELUDE + timeouts_on_request(tmp_path) + program])
    assert job.code != 0, job.all
    assert "raise timeout=0.5" in job.err, job.all
    assert f"on host {HOST}" in job.err, job.all
    if late == "stall()":
        assert f"rank 1 on host {HOST}, with mpiddl version {mpiddl.__version__}" in job.err


def test_the_timeout_ends_with_set_up(tmp_path):
    program = """
from mpiddl.runtime.record import Recorder
def slow(*arguments, evaluate=Recorder.evaluate):
    curve = yield from evaluate(*arguments)
    if world.rank == 0:
        start_timeouts()
        time.sleep(1.5)
    return curve
Recorder.evaluate = slow
run(timeout=1)
"""
    job = launch(2, ["-c", PRELUDE + timeouts_on_request(tmp_path) + program])
    assert job.code == 0, job.all


# Each working directory stands in for a host's own disk, with a copy of one earlier checkpoint.
OWN_DISKS = """
import shutil
root = sys.argv[1]
with trainer() as t:
    t.save(f"{root}/shared")
open(f"{root}/shared/mpiddl-job-{0:016}", "w").close()
saved = shutil.ignore_patterns("mpiddl-state-*", "*.json")
shutil.copytree(f"{root}/shared", f"{root}/{world.rank}/run", ignore=saved)
os.chdir(f"{root}/{world.rank}")
world.Barrier()
def train(variant, folder):
    with trainer(variant) as t:
        while t.is_worker and t.steps < 1000:
            t.step(t.params)
            t.autosave(folder)
"""
LOCAL, UNSEEN = "'/proc/self/cwd/run'", f"is not visible on host {HOST}"


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (f"train('bsp', {LOCAL})", UNSEEN),
        (f"train('asp / ps:servers=1', {LOCAL})", UNSEEN),
        (f"run(checkpoint={LOCAL}, callback=print)", UNSEEN),
        ("train('bsp', 'run')", "/0/run), but rank 1 called autosave("),
        ("train('bsp', f'{root}/shared/mpiddl-lock/run')", "rank 0 cannot access the checkpoint"),
    ],
)
def test_an_unusable_folder_is_refused_before_any_save(call, message, tmp_path):
    job = launch(2, ["-c", PRELUDE + OWN_DISKS + call, str(tmp_path)])
    assert job.code != 0, job.all
    assert message in job.err, job.all
    assert "Progress" not in job.out, job.all


def test_the_check_of_the_folder_is_not_a_barrier(tmp_path):
    (tmp_path / f"mpiddl-job-{0:016}").touch()
    program = """
with trainer() as t:
    t.save(sys.argv[1])
    t.autosave(sys.argv[1])
with trainer() as t:
    t.load(sys.argv[1])
    t.step(t.params)
    if t.rank == 0: t.autosave(sys.argv[1])
    world.Barrier()
with trainer("asp / ps") as t:
    if t.rank == 0: world.Barrier()
    t.autosave(sys.argv[1] + "/other")
    if t.rank == 1: world.Barrier()
"""
    job = launch(2, ["-c", PRELUDE + program, str(tmp_path)])
    assert job.code == 0, job.all
    assert len([*tmp_path.glob("mpiddl-job-*")]) == 1
