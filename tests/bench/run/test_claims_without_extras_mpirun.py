"""Without the extras, only a run that asks for claims is refused."""

import pytest

from mpiddl.system.extras import MISSING
from tests.launcher import launch, mpirun

pytestmark = [pytest.mark.slow, pytest.mark.skipif(mpirun() is None, reason="needs mpirun")]
WITHOUT_EXTRAS = """
import runpy, sys
from mpiddl.system import extras

extras.are_installed = lambda: False
sys.modules["mpiddl_extras.experiments"] = None
runpy.run_module("mpiddl.bench", run_name="__main__")
"""
ROW = ("--problem", "iso", "--variant", "bsp", "--steps", "4")


def bench(*arguments):
    return launch(2, ["-c", WITHOUT_EXTRAS, *map(str, arguments)], 120)


@pytest.mark.parametrize("options", ["--claims overlap", "--claims all", "--full"])
def test_claims_get_one_error_before_any_training(options, tmp_path):
    job = bench(*ROW, *options.split(), "--out", tmp_path)
    assert (job.code, job.err.count(MISSING)) == (2, 1), job.all
    assert not (tmp_path / "table.json").exists()


def test_the_rows_of_a_full_run_need_no_extras(tmp_path):
    job = bench(*ROW, "--full", "--claims", "none", "--out", tmp_path)
    assert job.code == 0, job.all
    assert (tmp_path / "report.html").exists()


def test_the_list_lacks_only_the_claims():
    job = bench("list")
    assert job.code == 0, job.all
    assert "breast_cancer" in job.out
    assert "linear_speedup" not in job.out
