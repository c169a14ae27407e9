"""The Makefile's choice of Python, and phases of .ci/run, with stand-ins for what they call."""

import os
import re
import shutil
import subprocess
import venv

import pytest

from tests.launcher import HANG, ROOT
from tests.parts import PARTS

# It logs its call, and answers as the real program would where the script reads the answer.
STAND_IN = """#!/bin/sh
echo "$(basename "$0") $*" >>"$CALLS"
case "$*" in
*torch.__version__*) echo "$INSTALLED" ;;
*freeze*) echo "torch==$INSTALLED" ;;
*pytest* | *test-full*) echo '1 passed in 0.1s' ;;
esac
"""
PROGRAMS = "make", "python", "mpirun", "apt-get"
OLD_PYTHON = """#!/bin/sh
case "$*" in
--version) echo 'Python 3.11.7' ;;
*version_info*) exit 1 ;;
esac
"""

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not shutil.which("timeout"), reason="the script needs GNU's utilities"),
]


def run_phase(root, installed="", versions="", phases=("pytorch",)):
    """Run the phases in a mock project. Return its process, and the programs that it called."""
    for folder in ".ci", "bin", "mpiddl_extras/pytorch", "tests/mpi":
        (root / folder).mkdir(parents=True)
    shutil.copy(ROOT / ".ci/run", root / ".ci")
    (root / "mpiddl_extras/pytorch/versions.py").write_text(versions, "utf-8")
    for program in PROGRAMS:
        (root / "bin" / program).write_text(STAND_IN)
        (root / "bin" / program).chmod(0o755)

    variables = {
        "PATH": f"{root / 'bin'}{os.pathsep}{os.environ['PATH']}",
        "CALLS": str(root / "calls"),
        "INSTALLED": installed,
    }
    command = ["bash", root / ".ci/run", *phases]
    done = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=HANG)
    return done, (root / "calls").read_text()


@pytest.mark.parametrize("installed", ["2.16.0", "2.16.1", "2.17.0", "2.100.0", "3.0.0"])
def test_the_tested_pytorch_or_a_later_one_is_tested(installed, tmp_path):
    done, calls = run_phase(tmp_path, installed, 'TESTED = "2.16"\n')
    assert done.returncode == 0, done.stdout
    assert "pytest" in calls


@pytest.mark.parametrize("installed", ["2.15.9", "2.9.1", "1.20.0"])
def test_an_older_pytorch_fails_before_any_test(installed, tmp_path):
    done, calls = run_phase(tmp_path, installed, 'TESTED = "2.16"\n')
    assert done.returncode != 0
    assert installed in done.stdout
    assert "2.16" in done.stdout
    assert "pytest" not in calls


@pytest.mark.parametrize(("installed", "passes"), [("2.3.0", False), ("99.0.0", True)])
def test_the_version_is_read_from_the_library(installed, passes, tmp_path):
    versions = (ROOT / "mpiddl_extras/pytorch/versions.py").read_text("utf-8")
    done, _ = run_phase(tmp_path, installed, versions)
    assert (done.returncode == 0) == passes, done.stdout


def test_the_phase_fails_if_it_cannot_read_the_version(tmp_path):
    done, calls = run_phase(tmp_path, "2.16.0", 'RENAMED = "2.16"\n')
    assert done.returncode != 0
    assert "pytest" not in calls


def test_a_release_runs_each_part_of_the_full_tests_once(tmp_path):
    shutil.copytree(ROOT / ".ci", tmp_path / "new/.ci")
    command = ["bash", tmp_path / "new/.ci/run", "summary"]
    listed = subprocess.run(command, capture_output=True, text=True, timeout=HANG).stdout
    phases = re.findall(r"^(full-\S+) .* NOT RUN$", listed, re.MULTILINE)

    (tmp_path / ".venv-ci").mkdir()
    (tmp_path / ".venv-ci/.optional").touch()  # so that nothing is installed
    done, calls = run_phase(tmp_path, phases=phases)
    assert done.returncode == 0, done.stdout

    pattern = r"test-full ARGS=--part=(\w+) -n \d+ --save-durations=out/ci/full-\1.durations$"
    assert sorted(re.findall(pattern, calls, re.MULTILINE)) == sorted(PARTS)


def test_the_full_target_asks_for_every_case_and_selects_nothing_itself():
    options = ["--dry-run", "-o", "check", "-o", ".venv/.pepit", "ARGS=--part=rest"]
    command = ["make", "--no-print-directory", "-C", ROOT, "test-full", *options]
    variables = {"PATH": os.environ["PATH"]}
    printed = subprocess.check_output(command, env=variables, text=True, timeout=HANG)
    pytest_options = "-q -n auto --dist loadgroup --no-loadscope-reorder --part=rest"
    assert printed == f"MPIDDL_TEST_FULL=1 python -m pytest {pytest_options}\n"


def make_environment(root, *options):
    """Run make in a mock project whose `python` is too old, and return its process."""
    shutil.copy(ROOT / "Makefile", root)
    for file in "setup.cfg", "pyproject.toml":
        (root / file).touch()
    (root / "old/bin").mkdir(parents=True)
    (root / "old/bin/python").write_text(OLD_PYTHON)
    (root / "old/bin/python").chmod(0o755)
    variables = {"PATH": os.environ["PATH"]}
    command = ["make", "-C", root, *options]
    return subprocess.run(command, env=variables, capture_output=True, text=True, timeout=HANG)


def test_make_says_how_to_get_python(tmp_path):
    done = make_environment(tmp_path, "PYTHON=old/bin/python", ".venv/.ready")
    assert done.returncode != 0
    assert "uv python install 3.15" in done.stderr
    assert not (tmp_path / ".venv").exists()


def test_make_refuses_an_environment_with_an_older_python(tmp_path):
    done = make_environment(tmp_path, "VENV=old", "old/.ready")
    assert done.returncode != 0
    assert "old has Python 3.11.7" in done.stderr
    assert "Delete the folder old" in done.stderr
    assert (tmp_path / "old/bin/python").exists()


def run_wall(root, core="", **variables):
    """Run .ci/wall in a mock project with an editable install. Each job only imports `core`."""
    for folder in ".ci", "mpiddl/reference", "mpiddl_extras", "theory", "bench":
        (root / folder).mkdir(parents=True)
    for file in "Makefile", "setup.cfg", "pyproject.toml", "mpiddl_extras/__init__.py":
        (root / file).touch()
    shutil.copy(ROOT / ".ci/wall", root / ".ci")
    (root / "mpiddl/__init__.py").write_text(core)
    (root / "mpiddl/reference/qsgd.py").write_text('if __name__ == "__main__": pass')

    venv.create(root / "env", symlinks=True)
    (packages,) = root.glob("env/lib/python*/site-packages")
    (packages / "__editable__.mpiddl-1.pth").write_text(str(root))
    for program in "make", "mpirun":
        (root / "env/bin" / program).write_text('#!/bin/sh\necho "$*"\npython -c "import mpiddl"')
        (root / "env/bin" / program).chmod(0o755)

    command = ["bash", root / ".ci/wall", "env", "out/wall"]
    variables["PATH"] = os.environ["PATH"]
    done = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=HANG)
    assert (packages / "__editable__.mpiddl-1.pth").read_text() == str(root)
    return done


def test_the_wall_runs_every_part_of_the_core(tmp_path):
    done = run_wall(tmp_path)
    assert done.returncode == 0, done.stderr
    for part in "train.py", "reference.qsgd", "check_program", "bench", "verify-theory":
        assert part in done.stdout


def test_the_wall_fails_if_the_core_imports_the_extras(tmp_path):
    done = run_wall(tmp_path, core="import mpiddl_extras")
    assert done.returncode != 0
    assert "No module named 'mpiddl_extras'" in done.stderr


def test_the_wall_fails_if_the_copy_can_reach_the_extras(tmp_path):
    done = run_wall(tmp_path, PYTHONPATH=str(tmp_path))
    assert done.returncode != 0
    assert str(tmp_path / "mpiddl_extras") in done.stderr
