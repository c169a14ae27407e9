"""The reference programs compute the same models on CuPy, because they wait for the stream."""

import json

import pytest

from tests.code_blocks import blocks
from tests.launcher import ROOT, launch
from tests.mpiddl.reference.reference_driver import PROGRAMS

CUDA_AWARE = {"MPIDDL_CUDA_AWARE": "1"}  # any MPI can read an emulated GPU's memory
TOLERANCE = 1e-10
ON_RANK_1 = """
import os
from mpi4py import MPI
from mpiddl.reference import ring_allreduce

if MPI.COMM_WORLD.rank == 1:
    os.environ["MPIDDL_CUDA_AWARE"] = ""
ring_allreduce.main()
"""


@pytest.fixture(scope="module")
def differences():
    job = launch(3, ["-m", "mpi4py", "-m", "tests.cupy.reference_programs"], 900, CUDA_AWARE)
    assert job.code == 0, job.all
    assert not job.err
    return json.loads(job.out)


def test_each_program_gives_the_models_of_numpy(differences):
    found = differences["waiting"]
    assert set(PROGRAMS) <= set(found)
    assert found == pytest.approx(dict.fromkeys(found, 0), abs=TOLERANCE)


@pytest.mark.parametrize("name", PROGRAMS)
def test_without_the_wait_for_the_stream_it_does_not(differences, name):
    assert not differences["not waiting"][name] < 1e-4  # or it is NaN


def test_all_ranks_stop_with_one_remedy_if_the_mpi_of_one_is_not_cuda_aware():
    job = launch(2, ["-c", ON_RANK_1, "--device", "cuda"], extra=CUDA_AWARE)
    assert job.code == 1, job.all
    assert not job.out
    (line,) = job.err.splitlines()
    assert line.startswith("rank 1: ")
    assert "MPIDDL_CUDA_AWARE=1" in line


def test_the_course_shows_the_wrong_sum_and_the_right_one():
    page = (ROOT / "docs/course/7-allreduce.md").read_text("utf-8")
    section = page.partition("\n## Two mistakes")[2]
    job = launch(2, ["-m", "mpi4py", "-c", blocks(section, "python")[0]])
    assert job.code == 0, job.all
    assert job.out == blocks(section, "text")[0]
