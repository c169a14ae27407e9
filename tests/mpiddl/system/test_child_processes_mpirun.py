"""The processes that `multiprocessing` starts for a rank, such as a data loader's workers."""

import signal

import pytest

from tests.launcher import launch

pytestmark = pytest.mark.slow

SIGNALLED = """
import multiprocessing, signal
import numpy as np, mpiddl

def exit_code(method):
    context = multiprocessing.get_context(method)
    child = context.Process(target=signal.raise_signal, args=[signal.SIGUSR2])
    child.start()
    child.join()
    return child.exitcode

with mpiddl.Trainer(np.ones(3), "bsp"):
    print(*map(exit_code, ["fork", "spawn", "forkserver"]))
print(exit_code("fork"))
"""
# The pool starts the fork server and the resource tracker before there is a trainer.
PREEMPTED = """
import multiprocessing, os, signal, sys
{first}
import numpy as np, mpiddl

if __name__ == "__main__":
    with multiprocessing.Pool(1) as pool:
        worker = pool.apply(os.getpid)
        with mpiddl.Trainer(np.ones(3), "bsp") as trainer:
            trainer.autosave(sys.argv[1])
            assert os.getpgrp() == os.getpid()  # the group holds only this rank and its children
            os.killpg(0, signal.SIGUSR1)
            child = multiprocessing.Process(target=os.getpid)
            child.start()
            child.join()
            print(child.exitcode, pool.apply(os.getpid) == worker, flush=True)
            print(multiprocessing.active_children()[0].exitcode, flush=True)
"""
WITH_MPI4PY = """
import multiprocessing
{imports}

def load():
    return MPI.Is_initialized()

if __name__ == "__main__":
    for method in ("forkserver", "spawn"):
        with multiprocessing.get_context(method).Pool(1) as pool:
            assert pool.apply_async(load).get(60) is False
    assert MPI.COMM_WORLD.allreduce(1) == 2
"""


def test_children_outlive_a_warning_signal_while_a_trainer_is_open():
    job = launch(1, ["-c", SIGNALLED])
    assert job.out.split() == ["0", "0", "0", str(-signal.SIGUSR2)], job.all


@pytest.mark.parametrize("first", ["", "import multiprocessing.resource_tracker"])
def test_a_fork_server_from_before_the_trainer_outlives_a_warning_signal(tmp_path, first):
    script = tmp_path / "train.py"
    script.write_text(PREEMPTED.format(first=first))
    job = launch(1, [str(script), str(tmp_path / "checkpoint")])
    assert (job.code, job.out.split(), job.err) == (0, ["0", "True", "None"], ""), job.all


@pytest.mark.parametrize(
    "imports", ["import mpiddl; from mpi4py import MPI", "from mpi4py import MPI; import mpiddl"]
)
def test_a_worker_does_not_start_mpi_again(tmp_path, imports):
    script = tmp_path / "train.py"
    script.write_text(WITH_MPI4PY.format(imports=imports))
    job = launch(2, [str(script)])
    assert (job.code, job.err) == (0, ""), job.all
