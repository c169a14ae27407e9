"""Starts tests/mpi once per number of ranks, each in an MPI job of its own with a time limit."""

import re
from importlib.util import find_spec

import pytest

from tests.launcher import ROOT, launch, mpirun
from tests.sampling import FULL, sweep

PER_TEST = sweep(quick=240, full=900)  # seconds, then all ranks print their stacks and the job ends
PER_JOB = 3600
INNER = [
    *("-m", "pytest", "-x", "-q", "--with-mpi", "--color=no", "-p", "no:cacheprovider"),
    *("-c", str(ROOT / "setup.cfg"), "--rootdir", str(ROOT)),
    *("-o", "faulthandler_exit_on_timeout=true"),
]

pytestmark = pytest.mark.skipif(mpirun() is None, reason="no mpirun beside Python nor on PATH")


PYTORCH = [
    "tests/mpi/mpiddl_extras/pytorch",
    "tests/mpi/mpiddl_extras/measuring/peers/test_time_to_target.py",
]
RECIPES = "tests/mpi/mpiddl_extras/pytorch/test_recipes_by_name.py"
TWO_RANKS = [  # these have tests that are skipped on more ranks
    "tests/mpi/mpiddl/comm/test_device_messages.py",
    "tests/mpi/mpiddl/checkpoint/test_load_memory.py",
    "tests/mpi/mpiddl/runtime/test_nested.py",
    "tests/mpi/mpiddl/test_trainer_assignments.py",
]
QUICK = [
    "tests/mpi/mpiddl/test_cells.py",
    "tests/mpi/mpiddl/comm/test_collectives.py",
    "tests/mpi/mpiddl/comm/test_communicator.py",
    "tests/mpi/mpiddl/test_long_vectors.py::test_blocks_change_no_model",
]
# `make test` runs QUICK and `make test-slow` these, so that every file runs, most of them on three
# ranks. `make test-full` runs all on every number.
# xdist first hands each worker two consecutive tests. In this order, the two long jobs are the
# file's second and third test, so `-n 2` runs them at once.
FILES = {
    3: ["tests/mpi", *(f"--ignore={file}" for file in PYTORCH + QUICK)],
    2: [
        *PYTORCH,
        *TWO_RANKS,
        "tests/mpi/mpiddl/architecture/test_shared.py",
        f"--ignore={RECIPES}",
    ],
    1: [
        "tests/mpi/mpiddl/comm/test_communicator.py",
        "tests/mpi/bench/test_bench.py",
        "tests/mpi/mpiddl/runtime/test_reduction.py",
    ],
    5: [
        "tests/mpi/mpiddl/architecture/test_parameter_server.py",
        "-k",
        "match_the_simulator or simulator_replays",
    ],
    8: ["tests/mpi/mpiddl/comm/test_collectives.py", "-k", "groups or allgather"],
}
LONGEST = "test_freedoms and short"  # on eight ranks, these cases take as long as all the others


def check_selection(ranks, selection):
    limit = ["-o", f"faulthandler_timeout={PER_TEST}"]
    job = launch(ranks, [*INNER, *limit, *selection], PER_JOB)
    assert job.code == 0, job.all
    assert " passed" in job.out, job.all


def never_run(jobs):
    """Return the files of tests/mpi with a limit on the ranks that none of their `jobs` meets."""

    def runs(file, selection):
        return any(file.startswith(path) for path in selection) and not any(
            f"--ignore={file}".startswith(option) for option in selection
        )

    found = set()
    for path in (ROOT / "tests" / "mpi").rglob("test_*.py"):
        file = str(path.relative_to(ROOT))
        text = path.read_text("utf-8")
        sizes = [ranks for ranks, selection in jobs if runs(file, selection)]
        most = [int(ranks) for ranks in re.findall(r"mark\.enough\((\d+)\)", text)]
        least = [int(ranks) for ranks in re.findall(r"mark\.mpi\(min_size=(\d+)\)", text)]
        if not sizes or min(sizes) > min(most + sizes) or max(sizes) < max(least + sizes):
            found.add(file)
    return found


def test_every_file_runs_on_a_number_of_ranks_that_its_tests_accept():
    jobs = [*FILES.items(), (3, QUICK), (3, [RECIPES])]
    assert never_run(jobs) == set()
    assert never_run([job for job in jobs if job[0] != 2]) >= {*TWO_RANKS}


def test_cells_and_transport_on_three_ranks():
    check_selection(3, QUICK)


@pytest.mark.slow
@pytest.mark.parametrize("ranks", FILES)
def test_on_several_ranks(ranks):
    every_case = ["tests/mpi", "-k", f"not ({LONGEST})"] if ranks == 8 else ["tests/mpi"]
    check_selection(ranks, sweep(quick=FILES[ranks], full=every_case))


@pytest.mark.slow
@pytest.mark.skipif(not FULL, reason="only make test-full runs these cases on eight ranks")
def test_the_longest_cases_on_eight_ranks():
    check_selection(8, ["tests/mpi", "-k", LONGEST])


@pytest.mark.slow
@pytest.mark.skipif(find_spec("torch") is None, reason="needs PyTorch")
def test_recipes_under_pytorch_on_three_ranks():
    check_selection(3, [RECIPES])


BROKEN = {
    "an assertion on one rank": ("assert rank != 1, 'broken on one'", "broken on one"),
    "an assertion on all ranks": ("assert False, 'broken on all'", "broken on all"),
    "sys.exit on one rank": ("if rank == 1: sys.exit(0)", "SystemExit"),
    "a hang": ("if rank == 1: time.sleep(3600)", "in test_it"),
}


@pytest.mark.slow
@pytest.mark.parametrize("what", BROKEN)
def test_a_broken_test_ends_the_job_and_is_shown(what, tmp_path):
    line, shown = BROKEN[what]
    file = tmp_path / "test_broken.py"
    file.write_text(
        "import sys, time\nimport pytest\nimport mpiddl.comm.mpi\n\n"
        "@pytest.mark.mpi\ndef test_it(comm):\n"
        f"    rank = comm.rank\n    {line}\n    comm.rendezvous()\n"
    )
    limit = 4 if what == "a hang" else PER_TEST
    outside = ["-p", "tests.mpi.conftest", "-o", f"faulthandler_timeout={limit}", str(file)]
    job = launch(2, [*INNER, *outside], 60)
    assert job.code != 0, job.all
    assert shown in job.out + job.err, job.all


@pytest.mark.slow
def test_replicas_that_differ_fail_a_script_that_never_closes():
    script = (
        "import mpiddl, numpy\n"
        "trainer = mpiddl.Trainer(numpy.zeros(2), 'bsp')\n"
        "trainer.params[0] = trainer.rank\n"
        "trainer.step(trainer.params)\n"
    )
    job = launch(2, ["-c", script])
    assert job.code != 0, job.all
    assert "replicas of the model differ" in job.err, job.all
