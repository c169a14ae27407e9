"""A fault on any rank terminates all ranks. Each test launches its own job."""

import subprocess
import sys
import textwrap

import pytest

from tests.launcher import HANG, Job, environment, mpirun

pytestmark = pytest.mark.skipif(mpirun() is None, reason="no mpirun beside Python nor on PATH")


HEAD = """
import os, signal, sys, time
import numpy as np
from mpi4py import MPI
from mpiddl.comm.guard import guard
from mpiddl.system.launcher import ArgumentParser
from mpiddl.comm.mpi import MPICommunicator
from mpiddl.errors import ConfigurationError, Diverged

rank = MPI.COMM_WORLD.rank

@guard()
def main():
    comm = MPICommunicator()
    comm.rendezvous()
    open(os.environ["STARTED"], "w").close()
"""


@pytest.fixture
def run_program(launch_program, tmp_path):
    """Return a function that runs a program on three ranks and checks that it reached its fault."""

    def run(program: str, *before: str) -> Job:
        job = launch_program(program, 3, *before)
        assert (tmp_path / "started").exists(), job.all
        return job

    return run


def main(body: str) -> str:
    return HEAD + textwrap.indent(body, " " * 4) + "\n\nmain()\n"


ON_ONE_RANK = {  # on rank 1, while the others wait: (statement, exit code, text printed once)
    "an exception": ("raise ValueError('injected')", 1, "failed on rank 1 of 3"),
    "a refusal": ("raise ConfigurationError('injected')", 2, "error on rank 1 of 3: injected"),
    "an exit": ("sys.exit(3)", 3, "rank 1 of 3 exited early: 3"),
    "a clean exit": ("sys.exit(0)", 1, "rank 1 of 3 exited early: 0"),
    "an interrupt": ("os.kill(os.getpid(), signal.SIGINT)", 130, "interrupted"),
    "a return": ("return", 0, ""),  # it waits for the others
}


@pytest.mark.slow
@pytest.mark.parametrize("what", ON_ONE_RANK)
def test_exit_code_and_message_when_one_rank_stops(run_program, what):
    statement, code, expected = ON_ONE_RANK[what]
    others = "time.sleep(2.5)" if what == "a return" else "comm.rendezvous()"
    job = run_program(main(f"if rank == 1:\n    {statement}\n{others}"))
    assert job.code == code, job.all
    if expected:
        assert job.err.count(expected) == 1, job.all
    assert job.err.count("Traceback") == (what == "an exception"), job.all


def test_a_failed_rank_gives_the_others_five_seconds_at_most(run_program):
    """The waits that the rank asks for are added up: their real length depends on the load."""
    job = run_program(main(COUNT_WAITS + "comm.rendezvous()"))
    assert job.code == 1, job.all
    assert 0 < float(job.out.split("waited ")[1].split()[0]) <= 5, job.all


COUNT_WAITS = """
if rank == 1:
    module, waits = sys.modules["mpiddl.comm.guard"], []
    def abort(code, abort=module._abort):
        print("waited", sum(waits), flush=True)
        sleep(0.5)  # for the launcher to forward the line
        abort(code)
    module.wait_with_backoff = lambda request, limit: waits.append(limit)
    sleep, time.sleep, module._abort = time.sleep, waits.append, abort
    raise ValueError("injected")
"""
# All ranks fail, so the first may wait for the last however slow that one is.
WAIT_FOR_ALL = f"sys.modules['mpiddl.comm.guard'].GRACE_PERIOD = {HANG}\n"
ON_ALL_RANKS = {  # on all ranks: (statement, exit code, text printed once)
    "an exception": ("raise ValueError('injected')", 1, "ValueError: injected"),
    "a refusal": ("raise ConfigurationError('injected')", 2, "mpiddl: error: injected"),
    "a late refusal": (
        "comm.isend(np.ones(1 << 18), (rank + 1) % 3)\n"
        "error = Diverged('injected')\nerror.add_note('clock 7')\nraise error",
        1,
        "mpiddl: error: injected (clock 7)",
    ),
    "an exit": ("sys.exit(7)", 7, ""),
    "exits that differ": ("sys.exit(rank)", 2, ""),
    "a message": ("sys.exit('injected')", 1, "injected"),
    "an interrupt": ("os.kill(os.getpid(), signal.SIGINT)\ntime.sleep(9)", 130, "interrupted"),
    "a wrong option": ("ArgumentParser(prog='x').parse_args(['--no'])", 2, "arguments: --no"),
    "help": ("ArgumentParser(prog='x').parse_args(['-h'])", 0, "usage: x"),
    "a clean exit": ("sys.exit()", 0, ""),
    "nothing": ("comm.close()", 0, ""),
}


@pytest.mark.slow
@pytest.mark.parametrize("what", ON_ALL_RANKS)
def test_exit_code_and_message_when_all_ranks_stop(run_program, what):
    statement, code, expected = ON_ALL_RANKS[what]
    job = run_program(main(WAIT_FOR_ALL + statement))
    assert job.code == code, job.all
    if expected:
        assert (job.out + job.err).count(expected) == 1, job.all
    assert job.err.count("Traceback") == (what == "an exception"), job.all


def test_a_failure_after_other_ranks_finished_is_reported(run_program):
    job = run_program(main("if rank == 2:\n    time.sleep(1)\n    raise ValueError('injected')"))
    assert job.code == 1, job.all
    assert job.err.count("failed on rank 2 of 3") == 1, job.all


@pytest.mark.slow
def test_a_killed_rank_ends_the_job(run_program):
    job = run_program(main("if rank == 1: os.kill(os.getpid(), signal.SIGKILL)\ncomm.rendezvous()"))
    assert job.code not in (0, 1, 2), job.all


PROGRAM = """
import os
import mpiddl
from mpi4py import MPI

size, rank = MPI.COMM_WORLD.size, MPI.COMM_WORLD.rank
problem = mpiddl.problem("breast_cancer", workers=size, seed=0)
kind, batch = type(problem), type(problem).batch

def faulty(self, worker, step):
    if rank == 1 and step == 3:
        open(os.environ["STARTED"], "w").close()
        raise ValueError("injected batch")
    return batch(self, worker, step)

kind.batch = faulty
mpiddl.run(mpiddl.Run(mpiddl.Variant.parse(
    "bsp / allreduce / identity / whole / sgd:0.1"), problem, rounds=100))
"""


@pytest.mark.parametrize("before", [(), ("-m", "mpi4py")], ids=["plain", "-m mpi4py"])
def test_a_user_program_without_a_guard_terminates(run_program, before):
    job = run_program(PROGRAM, *before)
    assert job.code == 1, job.all
    assert job.err.count("failed on rank 1 of 3") == 1, job.all
    assert job.err.count("ValueError: injected batch") == 1, job.all


@pytest.mark.slow
def test_a_mismatched_launcher_is_detected(run_program):
    """Imitates MPICH's mpirun with Open MPI's library, where each process is rank 0 of 1."""
    strange = "open(os.environ['STARTED'], 'w').close()\n"
    strange += "os.environ.update(PMI_SIZE='4', OMPI_COMM_WORLD_SIZE='4')\n"
    job = run_program(main("print('ran')").replace("main()\n", f"{strange}\nmain()\n"))
    assert job.code == 2, job.all
    assert job.err.count("the launcher started 4 processes") == 1, job.all
    assert "ran" not in job.out, job.all


@pytest.mark.slow
def test_one_process_needs_no_launcher(tmp_path):
    program = main("comm.require_equal('it', 1)\ncomm.close()\nprint(comm.size)")
    job = subprocess.run(
        [sys.executable, "-c", program],
        env=environment() | {"STARTED": str(tmp_path / "started")},
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert (job.returncode, job.stdout.strip()) == (0, "1"), job.stderr
