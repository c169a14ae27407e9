"""The parts of a release are disjoint, and together have every case of `make test-full`."""

import os
import subprocess
import sys

import pytest

from tests import budget
from tests.launcher import ROOT
from tests.parts import PART_OF_PREFIX, PARTS, part_of


@pytest.mark.parametrize(
    ("test", "part"),
    [
        ("tests/bench/rates/test_a.py::test_it", "rates"),
        ("tests/bench/new/test_a.py::test_it", "bench"),
        ("tests/mpiddl_extras/test_a.py::test_it", "extras"),
        ("tests/test_mpi.py::test_on_several_ranks[8]@mpirun", "mpi8"),
        ("tests/test_mpi.py::test_on_several_ranks[13]", "mpi3"),
        ("tests/new/test_a.py::test_it", "rest"),
    ],
)
def test_a_test_belongs_to_its_longest_prefix(test, part):
    assert part_of(test) == part


def test_every_prefix_is_listed_once_and_exists():
    assert len(PART_OF_PREFIX) == sum(map(len, PARTS.values()))
    assert all((ROOT / budget.file_of(prefix)).exists() for prefix in PART_OF_PREFIX)


SUITE = """
import pytest

@pytest.mark.sampled
@pytest.mark.parametrize("a", range(2))
@pytest.mark.parametrize("b", range(2))
def test_sampled(a, b): ...

@pytest.mark.slow
@pytest.mark.parametrize("ranks", [1, 2, 3, 5, 8])
def test_on_several_ranks(ranks): ...

def test_the_longest_cases_on_eight_ranks(): ...
"""


@pytest.mark.slow
def test_the_parts_together_have_each_case_once(tmp_path):
    files = {budget.file_of(prefix) for prefix in PART_OF_PREFIX}
    for file in files:
        path = tmp_path / (file if file.endswith(".py") else f"{file or 'tests/new/'}test_a.py")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(SUITE)

    def collected(*selection):
        options = ["-q", "-c", "setup.cfg", "-p", "tests.conftest", f"--rootdir={tmp_path}"]
        command = [sys.executable, "-m", "pytest", "--co", *options, *selection, str(tmp_path)]
        variables = os.environ | {"MPIDDL_TEST_FULL": "1"}
        printed = subprocess.check_output(command, cwd=ROOT, env=variables, text=True)
        return [line for line in printed.splitlines() if line.startswith("tests/")]

    every_case = collected()
    assert len(every_case) == 10 * len(files)
    in_parts = [case for part in PARTS for case in collected(f"--part={part}")]
    assert sorted(in_parts) == sorted(every_case)
