"""`mpiddl launch` as a command, and launchers that mpiddl does not own."""

import os
import platform
import subprocess
import sys
from importlib.util import find_spec

import pytest

import mpiddl
from mpiddl.system import launcher
from tests.launcher import HANG, environment, launch, mpirun
from tests.sampling import sweep
from tests.suites import failures_of

needs_torch = pytest.mark.skipif(
    not (mpirun() and find_spec("torch")), reason="needs mpirun and PyTorch"
)
LAUNCH = ["-m", "mpiddl", "launch"]
START = """
import os, sys, torch, torch.distributed as dist
dist.init_process_group("gloo")
model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(2, 2))
"""
FAILING_TESTS = """
from mpi4py.MPI import COMM_WORLD

def test_one_rank():
    assert COMM_WORLD.rank == 0

def test_all_ranks():
    COMM_WORLD.Barrier()
    assert False
"""
REALLOCATING = """
import resource, torch
from mpiddl.system.host_memory import process_sizes

def wrap_a_model():
    torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(1, 1))

assert torch.nn.Module.to.__code__.co_filename == torch.nn.modules.module.__file__
torch.distributed.init_process_group("gloo")
wrap_a_model()  # lazy imports are not counted
for width, count in ((1024, 20), (256, 320)):  # the small layers are in the heap
    before = process_sizes()["RssAnon"]
    model = torch.nn.Sequential(*(torch.nn.Linear(width, width) for _ in range(count)))
    data = torch.ones(width, width)
    model.to("meta")  # as a move to a GPU does, this frees the host's tensors
    wrap_a_model()
    print("MB kept", (process_sizes()["RssAnon"] - before) // 10**6)

layers = (torch.nn.Linear(512, 512, bias=False) for _ in range(80))  # above the trim threshold
model = torch.nn.parallel.DistributedDataParallel(torch.nn.Sequential(*layers))
for _ in range(4):
    before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
    gradients = [b"1" * 2**20 for _ in range(80)]
    del gradients
print("page faults", resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before)
"""
LOADER = """
import os, sys, torch, mpiddl

class Ranks(list):
    def __getitem__(self, index):
        return mpiddl.rank(), mpiddl.size()

if __name__ == "__main__":
    rows = Ranks([0])
    loader = torch.utils.data.DataLoader(rows, None, num_workers=1, multiprocessing_context="spawn")
    assert "mpiddl_extras.pytorch.problem" not in sys.modules  # until it is used
    assert mpiddl.pytorch.TorchProblem is sys.modules["mpiddl_extras.pytorch.problem"].TorchProblem
    found = [*next(iter(loader)), os.environ["LOCAL_WORLD_SIZE"], *sys.argv[1:]]
    sys.stdout.write(" ".join(map(str, found)) + "\\n")
    sys.exit(0)
"""


def check_scripts(*names, ranks, folder):
    files = [f"tests/mpiddl_extras/launch/scripts/{name}.py" for name in names]
    failures = failures_of(files, ranks, folder)
    assert not failures, "\n".join(failures)


@needs_torch
def test_the_checks_on_three_ranks(tmp_path):
    names = "checks", "like_torchrun", "local_steps", "copies", "generated"
    check_scripts(*names, ranks=3, folder=tmp_path)


@pytest.mark.slow
@needs_torch
def test_uneven_workers_on_three_ranks(tmp_path):
    check_scripts("uneven", ranks=3, folder=tmp_path)


@pytest.mark.slow
@needs_torch
def test_auto_on_two_ranks(tmp_path):
    check_scripts("auto", "contract", "generated", ranks=2, folder=tmp_path)


@pytest.mark.slow
@needs_torch
def test_groups_on_four_ranks(tmp_path):
    check_scripts("groups", "half_sum", ranks=4, folder=tmp_path)


@pytest.mark.slow
@needs_torch
def test_rejected_gradients_on_two_ranks(tmp_path):
    check_scripts("rejected_gradients", ranks=2, folder=tmp_path)


@pytest.mark.slow
@pytest.mark.skipif(not mpirun(), reason="needs mpirun")
def test_a_failure_that_aborts_its_job_hides_no_later_one(tmp_path):
    script = tmp_path / "failing.py"
    script.write_text(FAILING_TESTS)
    first, second = failures_of([str(script)], ranks=2, folder=tmp_path)
    assert "test_one_rank failed on rank 1" in first
    assert "test_all_ranks" in second


@needs_torch
def test_a_module_gets_its_arguments_and_its_spawned_loader_workers_their_rank(tmp_path):
    (tmp_path / "own_module.py").write_text(LOADER)
    command = ["--variant", "bsp / ps:servers=1", "-m", "own_module", "--variant", "-h"]
    path = os.pathsep.join([environment()["PYTHONPATH"], str(tmp_path)])
    job = launch(3, [*LAUNCH, *command], extra={"PYTHONPATH": path})
    assert job.code == 0, job.all
    assert sorted(job.out.splitlines()) == [f"{rank} 2 2 --variant -h" for rank in (0, 1)]


@needs_torch
@pytest.mark.parametrize(
    ("fault", "shown"),
    [
        ("1 / 0", 'script.py", line 6'),
        *sweep(quick=[], full=[("sys.exit()", "rank 1 called close()")]),
    ],
)
def test_a_fault_on_one_rank_ends_the_job(tmp_path, fault, shown):
    script = tmp_path / "script.py"
    start = START.rstrip() + "; print(f'[{dist.get_rank()} was here]', end=''); dist.barrier()\n"
    script.write_text(f"{start}if dist.get_rank() == 1:\n    {fault}\ndist.barrier()\n")
    command = [*LAUNCH, "--variant", "ssp:1 / ps:servers=1", str(script)]
    job = launch(3, command, extra={"PYTHONUNBUFFERED": ""})
    assert "[0 was here]" in job.out, job.all
    assert job.code != 0, job.all
    assert shown in job.err, job.all


@needs_torch
def test_only_some_ranks_need_destroy_the_group(tmp_path):
    script = tmp_path / "script.py"
    script.write_text(f"{START}if dist.get_rank() == 0:\n    dist.destroy_process_group()\n")
    job = launch(2, [*LAUNCH, str(script)])
    assert job.code == 0, job.all


@pytest.mark.skipif(not mpirun(), reason="needs mpirun")
def test_without_pytorch_one_line_says_how_to_install_it():
    program = "import sys; sys.modules['torch'] = None; from mpiddl.__main__ import main; main()"
    job = launch(2, ["-c", program, "launch", __file__])
    assert job.code == 2, job.all
    assert job.err.count("pip install torch") == 1, job.all
    assert "Traceback" not in job.err


def test_rank_and_size_read_the_launchers_variables(monkeypatch):
    assert (mpiddl.rank(), mpiddl.size()) == (0, 1)
    monkeypatch.setenv("PMI_RANK", "2")
    monkeypatch.setenv("PMI_SIZE", "4")
    assert (mpiddl.rank(), mpiddl.size()) == (2, 4)


def test_processes_of_another_launcher_are_refused(monkeypatch):
    monkeypatch.setenv("WORLD_SIZE", "2")
    launcher.require_own_launcher(1)  # exported by a batch script
    monkeypatch.setenv("LOCAL_RANK", "0")
    launcher.require_own_launcher(2)
    with pytest.raises(mpiddl.ConfigurationError, match="torchrun.*2 processes.*mpiddl launch"):
        mpiddl.size()
    command = [sys.executable, "-c", "import mpiddl; mpiddl.allreduce(1.0)"]
    done = subprocess.run(command, env=environment(), capture_output=True, text=True, timeout=HANG)
    assert done.returncode != 0
    assert "would train separately" in done.stderr


@needs_torch
def test_a_process_of_torchs_spawn_is_refused():
    import torch

    with pytest.raises(torch.multiprocessing.ProcessRaisedException, match="train separately"):
        torch.multiprocessing.start_processes(lambda index: mpiddl.size(), start_method="fork")


@needs_torch
@pytest.mark.slow
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="is about glibc's malloc")
def test_the_heap_keeps_what_a_step_frees_but_not_a_moved_model(tmp_path):
    script = tmp_path / "script.py"
    script.write_text(REALLOCATING, "utf-8")
    job = launch(1, [*LAUNCH, str(script)])
    assert job.code == 0, job.all
    large_layers, small_layers = (int(text.split()[0]) for text in job.out.split("MB kept")[1:])
    assert max(large_layers, small_layers) < 20  # of 84
    assert int(job.out.partition("page faults")[2].split()[0]) < 1000  # of 20,480 pages
