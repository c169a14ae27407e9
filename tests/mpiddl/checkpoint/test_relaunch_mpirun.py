"""The manual's relaunch loop, and the lock that keeps a second job out of a checkpoint folder."""

import os
import re
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest

import mpiddl
from mpiddl.checkpoint import lock
from mpiddl.errors import CheckpointError
from tests.code_blocks import blocks
from tests.launcher import HANG, ROOT, environment, launch, mpirun

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(mpirun() is None, reason="no mpirun beside Python nor on PATH"),
]

KILL = """
import os, mpiddl
def step(t, gradient, step=mpiddl.Trainer.step):
    if t.rank == 1 and (t.size, t.steps) in ((4, 18), (3, 38)):
        os.kill(os.getpid(), 9)
    if t.rank == 0:
        with open("steps", "a") as file:
            print(t.size, t.steps, file=file)
    step(t, gradient)
mpiddl.Trainer.step = step
"""


def test_the_relaunch_loop_survives_two_kills_and_ends_as_serial_sgd(tmp_path):
    section = (ROOT / "docs/training.md").read_text("utf-8").partition("## Another number")[2]
    script, loop, *_ = re.findall(r"```\w+\n(.*?)```", section, re.DOTALL)
    (tmp_path / "train.py").write_text(KILL + script)
    env = environment()
    folders = Path(sys.executable).parent, Path(mpirun()).parent, env["PATH"]
    env["PATH"] = os.pathsep.join(map(str, folders))
    options = {"stdin": subprocess.DEVNULL, "capture_output": True, "text": True, "timeout": HANG}
    job = subprocess.run(["bash", "-c", loop], cwd=tmp_path, env=env, **options)
    assert job.returncode == 0, job.stderr
    assert "of 4 workers on 3 workers" in job.stderr
    steps = np.loadtxt(tmp_path / "steps", int)
    assert [steps[steps[:, 0] == size, 1].min() for size in (4, 3, 2)] == [0, 14, 35]
    assert len([*tmp_path.glob("run2/mpiddl-state-*")]) == 2
    x = np.ones(24)
    for batch in np.random.default_rng(0).normal(size=(64, 12, 24)):
        x -= 0.1 * (x - batch.mean(0))
    found = mpiddl.load_model(tmp_path / "run2")["params"]
    np.testing.assert_allclose(found, x, rtol=0, atol=1e-12)


def test_the_guides_program_resumes_as_if_it_had_never_stopped(tmp_path):
    guide = (ROOT / "docs/training.md").read_text("utf-8")
    program, *_ = blocks(guide.partition("## Train, save and resume")[2], "python")

    def losses(folder, epochs):
        (tmp_path / folder).mkdir(exist_ok=True)
        job = launch(
            2, ["-c", f"import os; os.chdir({str(tmp_path / folder)!r})\n{program}", epochs]
        )
        assert job.code == 0, job.all
        return re.findall(r"loss (\S+)", job.out)

    assert losses("stopped", "3") + losses("stopped", "5") == losses("whole", "5")
    resumed, whole = (mpiddl.load_model(tmp_path / f / "checkpoint") for f in ("stopped", "whole"))
    np.testing.assert_equal(resumed, whole)


@pytest.mark.parametrize(("code", "requeues"), [(0, 0), (1, 5), (138, 8)])
def test_the_slurm_scripts_limit_only_the_retries_after_failures(tmp_path, code, requeues):
    page = (ROOT / "docs/clusters.md").read_text("utf-8")
    with_srun, with_mpirun = (block for block in blocks(page, "bash") if "--requeue" in block)
    slurm = f"srun() (exit {code}); mpirun() (exit {code}); scontrol() (echo $1)"
    for job_id, script in enumerate([with_srun, with_mpirun]):
        attempts = f"{slurm}; SLURM_JOB_ID={job_id}; for _ in $(seq 8); do (\n{script}) done"
        job = subprocess.run(["bash", "-c", attempts], cwd=tmp_path, capture_output=True, text=True)
        assert (job.stdout, job.stderr) == ("requeue\n" * requeues, "")


FIRST = """
import os, sys, numpy as np, mpiddl
t = mpiddl.Trainer(np.ones(3), "bsp")
t.save(sys.argv[1])
if os.fork():  # the child outlives it, as a data loader's worker may
    print("saved", flush=True)
sys.stdin.read()
os._exit(0)
"""
SECOND = """
import sys, numpy as np, mpiddl.checkpoint.lock
mpiddl.checkpoint.lock.GRACE_PERIOD = 0
def train(call):
    with mpiddl.Trainer(np.zeros(3), "bsp") as t:
        t.load(sys.argv[1])
        t.step(t.params)
        getattr(t, call)(sys.argv[1])
def run(call):
    job = mpiddl.Run(mpiddl.Variant.parse("bsp"), mpiddl.problem("diabetes", 2), 1)
    mpiddl.run(job, checkpoint=sys.argv[1])
for call, job in ("save", train), ("autosave", train), ("run", run):
    try:
        job(call)
    except mpiddl.CheckpointError as error:
        sys.stdout.write(f"{call}: {error}\\n")
        sys.stdout.flush()
"""


def test_a_second_job_may_load_but_not_save_until_the_first_is_killed(tmp_path):
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "env": environment()}
    with subprocess.Popen([sys.executable, "-c", FIRST, tmp_path], **pipes) as first:
        assert first.stdout.readline()
        second = launch(2, ["-c", SECOND, str(tmp_path)])
        refused = re.findall(rf"(\w+): .* running job .*process {first.pid} ", second.out)
        assert sorted(refused) == sorted(["save", "autosave", "run"] * 2), second.all
        assert mpiddl.load_model(tmp_path)["params"].tolist() == [1, 1, 1]
        with pytest.raises(CheckpointError, match="running job"):
            lock.lock(str(tmp_path))
        first.kill()
        first.wait()
        lock.lock(str(tmp_path))
        lock.unlock(str(tmp_path))
