"""The slow tests of each change are chosen by their cost, and the list of the others is current."""

import subprocess
import sys

import pytest

from tests import budget, durations

HERE = "tests/test_budget.py"
REAL = f"{HERE}::test_an_entry_for_a_missing_test_is_found"


@pytest.mark.slow  # so that it runs where PyTorch is installed, and all tests are collected
def test_every_entry_names_a_test(request):
    stale = budget.stale(budget.read_entries(), request.config.stash[budget.COLLECTED])
    assert not stale, (
        "tests/over_budget.txt names tests that no longer exist. Measure their files again, as "
        "CONTRIBUTING.md shows:\n" + "\n".join(stale)
    )


def test_an_entry_for_a_missing_test_is_found():
    missing = ["tests/test_gone.py::test_it", f"{HERE}::test_gone", f"{REAL}[gone]"]
    present = [REAL, f"{REAL}[here]"]
    assert budget.stale(missing + present, collected={f"{REAL}[here]"}) == sorted(missing)

    # Without PyTorch, say, the cases of some files are unknown.
    assert budget.stale([f"{REAL}[gone]", f"{HERE}::test_gone[1]"], ()) == [f"{HERE}::test_gone[1]"]


def test_the_tests_that_always_run_exist_and_are_not_listed(request):
    assert not budget.stale(budget.ALWAYS, request.config.stash[budget.COLLECTED])
    assert not any(budget.is_left_out(test, budget.read_entries()) for test in budget.ALWAYS)


def test_the_main_tests_of_the_catalogues_exist_and_run_whole():
    for prefix in budget.CATALOGUE_TESTS:
        assert any(test.startswith(prefix) for test in budget.functions_in(budget.file_of(prefix)))
    assert not [test for test in budget.read_entries() if test.startswith(budget.CATALOGUE_TESTS)]

    theorem = f"{budget.CATALOGUE_TESTS[0]}::test_it[theorem]"
    assert budget.over_budget({theorem: 9.0, "a.py::test_it[theorem]": 9.0}) == {"a.py::test_it"}


def test_each_function_keeps_the_cases_that_fit_whatever_their_order(monkeypatch):
    monkeypatch.setattr(budget, "SECONDS_PER_FUNCTION", 3)
    always = "tests/test_mpi.py::test_on_several_ranks[3]"
    seconds = {f"a.py::test_many[{index}]": 1.0 for index in range(10)}
    seconds |= {"a.py::test_cheap": 3.0, "a.py::test_costly": 3.1}
    seconds |= {"a.py::test_mixed[long]": 9.0, "a.py::test_mixed[short]": 1.0}
    seconds |= {"tests/gpu/a.py::test_kernels": 9.0}
    seconds |= {always: 500.0, always.replace("[3]", "[2]"): 500.0}

    entries = budget.over_budget(seconds)
    kept = {test for test in seconds if not budget.is_left_out(test, entries)}
    many = {test for test in kept if "test_many" in test}
    assert len(many) == 3
    cheap = {"a.py::test_cheap", "a.py::test_mixed[short]", "tests/gpu/a.py::test_kernels"}
    assert kept - many == {*cheap, always}

    assert budget.over_budget(dict(reversed(seconds.items()))) == entries
    assert not budget.is_left_out("a.py::test_many[new]", entries)
    assert not budget.is_left_out("a.py::test_new", entries)


def test_a_measurement_replaces_the_entries_of_its_files_only(tmp_path):
    other = "tests/test_mpi.py::test_a_broken_test_ends_the_job_and_is_shown"
    listed = tmp_path / "over_budget.txt"
    listed.write_text(f"{other}\n{HERE}::test_every_entry_names_a_test\ngone.py::test_it\n")
    (tmp_path / "first").write_text(f"  99.000 {REAL}\n")
    (tmp_path / "second").write_text(f"   0.001 {REAL}\n")

    budget.update([tmp_path / "first", tmp_path / "second"], listed)
    assert budget.read_entries(listed) == {other, REAL}


SUITE = """
import subprocess, sys, time
import pytest

BURN = "import time; end = time.process_time() + 0.4\\nwhile time.process_time() < end: pass"

@pytest.fixture(scope="module")
def shared(): exec(BURN, {})

def test_first_user(shared): ...
def test_second_user(shared): ...
def test_child(): subprocess.run([sys.executable, "-c", BURN])
def test_sleeper(): time.sleep(0.4)
def test_skipped(): pytest.skip()
def test_listed(): assert False
"""


@pytest.mark.slow
def test_listed_tests_are_left_out_and_the_others_are_charged_what_they_use(tmp_path):
    suite = tmp_path / "test_suite.py"
    suite.write_text(SUITE)
    saved = tmp_path / "durations"

    start = (
        "import sys, pytest, tests.budget;"
        "tests.budget.read_entries = lambda: {'test_suite.py::test_listed'};"
        "sys.exit(pytest.main(sys.argv[1:]))"
    )
    options = ["-p", "tests.conftest", "--within-budget", f"--save-durations={saved}"]
    command = [sys.executable, "-c", start, *options, f"--rootdir={tmp_path}", str(suite)]
    job = subprocess.run(command, cwd=budget.ROOT, capture_output=True, text=True)
    assert job.returncode == 0, job.stdout + job.stderr

    # The work is defined in CPU time, so these lower bounds hold on any machine.
    seconds = {test.partition("::")[2]: value for test, value in durations.read(saved).items()}
    assert seconds.keys() == {"test_first_user", "test_second_user", "test_child", "test_sleeper"}
    assert min(seconds["test_first_user"], seconds["test_second_user"]) >= 0.2
    assert seconds["test_child"] >= 0.35
