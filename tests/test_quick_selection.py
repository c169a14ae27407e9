"""slow.txt is current, and leaves `make test` every package, the twelve cells and a bench."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from functools import cache
from pathlib import Path

import pytest

from bench.commands.cells import CELLS
from tests.mpi.test_cells import ALGORITHMS
from tests.sampling import SLOW, TESTS, read_slow_list
from tests.source_files import imports, module_of, sources
from tests.test_mpi import QUICK

CELLS_UNDER_MPI = "test_mpi.py::test_cells_and_transport_on_three_ranks"
QUICK_BENCH = "launch/test_curves.py::test_a_quick_bench_holds_and_writes_its_report"
# Packages that their tests reach through a command or another module.
TESTED_INDIRECTLY = {
    "launch/test_launch.py": [
        "mpiddl.launch",
        "mpiddl.pytorch.gradients",
        "mpiddl.pytorch.local_steps",
        "mpiddl.pytorch.process_group",
        "mpiddl.pytorch.saving",
    ],
    "launch/test_reference.py": ["mpiddl.reference"],
    "theory/questions/test_log_files.py": ["theory.questions.logs"],
    "unit/pytorch/problem/test_problem.py": ["mpiddl.pytorch.problem"],
}
OTHER_TARGETS = ("cupy", "gpu", "mpi")  # folders that `make test` does not run as a whole


@cache
def defined_tests(path: Path) -> set[str]:
    text = path.read_text("utf-8") if path.exists() else ""
    return set(re.findall(r"^def (test_\w+)", text, re.MULTILINE))


def quick_tests(path: Path, slow: dict[Path, set[str]]) -> set[str]:
    if path not in slow:
        return defined_tests(path)
    return defined_tests(path) - slow[path] if slow[path] else set()


def unknown_entries(slow: dict[Path, set[str]]) -> list[str]:
    unknown = [path.name for path in slow if not defined_tests(path)]
    for path, names in slow.items():
        unknown += sorted(names - defined_tests(path))
    return unknown


def untested_packages(slow: dict[Path, set[str]]) -> set[str]:
    """Return the packages of which no file with a quick test imports anything."""
    modules = {module_of(path) for path in sources()}
    imported = set()
    for path in TESTS.rglob("test_*.py"):
        if path.relative_to(TESTS).parts[0] in OTHER_TARGETS or not quick_tests(path, slow):
            continue
        found = imports(path.stem, path.read_text("utf-8"), modules, package=False)
        imported |= {name for _, name in found}
        imported.update(TESTED_INDIRECTLY.get(path.relative_to(TESTS).as_posix(), []))
    packages = {module_of(path) for path in sources() if path.name == "__init__.py"}
    return {
        package
        for package in packages
        if not any(f"{name}.".startswith(f"{package}.") for name in imported)
    }


def test_the_slow_list_names_only_existing_tests():
    assert not unknown_entries(SLOW), "update tests/slow.txt"
    outdated = read_slow_list("test_gone.py\ntest_mpi.py::test_gone")
    assert unknown_entries(outdated) == ["test_gone.py", "test_gone"]


def test_every_package_has_a_quick_test():
    assert not untested_packages(SLOW), "add a quick test, or take one out of tests/slow.txt"
    longer = SLOW | read_slow_list("launch/test_reference.py\nbench/test_seeded_bugs.py")
    assert untested_packages(longer) == {"mpiddl.reference", "bench.mutants"}


@pytest.mark.parametrize("entry", [CELLS_UNDER_MPI, QUICK_BENCH])
def test_the_cells_under_mpi_and_a_bench_are_quick(entry):
    file, _, name = entry.partition("::")
    assert name in quick_tests(TESTS / file, SLOW)
    assert name not in quick_tests(TESTS / file, read_slow_list(entry))
    assert name not in quick_tests(TESTS / file, read_slow_list(file))


def test_the_quick_mpi_job_has_all_twelve_cells():
    assert "tests/mpi/test_cells.py" in QUICK
    covered = [cell for cell, lines in CELLS.items() if {*lines.values()} & {*ALGORITHMS}]
    assert len(covered) == 12


SUITE = {
    "slow.txt": "test_slow.py  # a whole file\n\ntest_mixed.py::test_long\n",
    "test_quick.py": "def test_quick(): ...\n",
    "test_mixed.py": "def test_short(): ...\ndef test_long(): ...\n",
    "test_slow.py": "def test_slow(): ...\n",
}


@pytest.mark.parametrize(
    ("arguments", "selected", "collected"),
    [
        ([], "long quick short slow", 4),
        (["--without-slow"], "quick short", 3),
        (["--only-slow"], "long slow", 3),
        (
            ["--without-slow", "tests/test_slow.py", "tests/test_mixed.py::test_long"],
            "long slow",
            2,
        ),
    ],
)
def test_the_options_split_a_suite(tmp_path, arguments, selected, collected):
    folder = tmp_path / "tests"
    folder.mkdir()
    for name, text in SUITE.items():
        (folder / name).write_text(text)
    for name in ("conftest.py", "sampling.py", "../setup.cfg"):
        shutil.copy(TESTS / name, folder / name)
    command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "--color=no", *arguments]
    env = os.environ | {"PYTHONPATH": str(TESTS.parent)}
    output = subprocess.check_output(command, cwd=tmp_path, env=env, text=True)
    assert sorted(re.findall(r"::test_(\w+)", output)) == selected.split()
    assert re.search(rf"\b{collected} tests collected", output), output
