"""The catalogue of `tests.mutants` is complete and current, and only failed checks are catches."""

import json
import subprocess
import sys
from dataclasses import replace

import pytest

from bench.cli import parse
from bench.harness.variants import full_specs
from bench.predictions.tables import default_specs
from mpiddl.architecture import architectures
from mpiddl.compression import channel_types
from mpiddl.errors import ConfigurationError
from mpiddl.synchronization import synchronizations
from tests.launcher import HANG, environment, mpirun
from tests.mutants import launch
from tests.mutants.__main__ import main
from tests.mutants.catalogue import MUTANTS
from tests.mutants.commands import QUICK_RUN
from tests.mutants.results import Observation, Result, passed, read, summary
from theory.catalogue import THEOREMS

BY_NAME = {mutant.name: mutant for mutant in MUTANTS}
BUG = BY_NAME["memory/lp"]
FAILED, CRASHED = Observation({"reference": "differs"}), Observation(crash="KeyError")
needs_mpi = pytest.mark.skipif(mpirun() is None, reason="needs mpirun")


def mutated(family):
    return {name.split("/")[1] for name in BY_NAME if name.startswith(f"{family}/")}


def shipped(registry):
    """Return the registered names, without plugins and examples."""
    packages = "mpiddl.architecture", "mpiddl.synchronization", "mpiddl.compression"
    return {name for name in registry if registry[name].__module__.startswith(packages)}


def test_every_architecture_synchronization_and_memory_has_a_bug():
    assert mutated("architecture") == shipped(architectures)
    assert mutated("synchronization") == shipped(synchronizations)
    assert mutated("memory") == shipped(channel_types)


def test_the_bugs_are_distinct_and_still_apply():
    sources = {mutant.source() for mutant in MUTANTS}
    assert len(sources) == len(BY_NAME) == len(MUTANTS) >= 40
    for mutant in MUTANTS:
        assert mutant.old != mutant.new
        compile(mutant.source(), mutant.name, "exec")


@pytest.mark.parametrize("change", [{"old": "no such text"}, {"old": "self"}, {"file": "gone.py"}])
def test_a_bug_that_does_not_apply_is_named(change):
    with pytest.raises(ConfigurationError, match=BUG.name):
        replace(BUG, **change).source()


@pytest.mark.slow
def test_every_command_belongs_to_the_suite_that_it_names():
    for command in {mutant.command for mutant in MUTANTS}:
        options = parse(command.arguments)
        if command.suite == "verify-theory":
            assert options.only[0] in THEOREMS
        elif command.suite == "--full":
            assert options.variant_specs[0] in full_specs(options.problems[0], quick=False), command
        elif command.suite == "default bench" and command != QUICK_RUN:
            linear = options.problems[0] == "breast_cancer"
            assert options.variant_specs[0] in default_specs(linear, quick=False), command


@pytest.mark.parametrize(
    ("status", "code", "caught"),
    [
        ("failed", "1", True),
        ("failed", "0", False),
        ("undecided", "0", False),
        ("passed", "1", False),
    ],
)
def test_a_catch_needs_a_failed_check_and_exit_code_1(tmp_path, status, code, caught):
    assert read(tmp_path, code).crash
    row = {"checks": {"reference": {"status": status, "detail": "text"}}}
    (tmp_path / "table.json").write_text(json.dumps([row]))
    assert Result(BUG, Observation(), read(tmp_path, code)).caught is caught


def test_a_failed_step_time_is_a_catch(tmp_path):
    record = {"method": "WFBP-PS", "model": "BERT-Base", "verdict": "FAILS", "reason": "slow"}
    (tmp_path / "table.json").write_text("[]")
    (tmp_path / "schedules.json").write_text(json.dumps([record]))
    assert read(tmp_path, "1").failed == {"schedules": "WFBP-PS on BERT-Base: slow"}


def test_misses_are_listed_and_more_than_five_percent_fail():
    catch, miss = Result(BUG, Observation(), FAILED), Result(BUG, Observation(), CRASHED)
    assert passed([miss] + 19 * [catch])
    assert not passed([miss] + 18 * [catch])
    assert f"MISSED {BUG.name}" in summary([catch, miss])
    assert "1 of 2 mutants caught" in summary([catch, miss])
    for control in (FAILED, CRASHED):
        assert not Result(BUG, control, FAILED).caught
        assert not passed([Result(BUG, control, FAILED)] + 99 * [catch])


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["memory/none"], "unknown mutant"),
        (["--timeout", "nan"], "must be positive"),
        (["memory", "--export", "out/bug"], "one mutant"),
        ([BUG.name, "--export", "."], "new folder"),
    ],
)
def test_bad_input_is_refused(capsys, arguments, message):
    assert main(arguments) == 2
    assert message in capsys.readouterr().err


def results(monkeypatch, mutants, timeout=HANG):
    for name, value in environment().items():
        monkeypatch.setenv(name, value)
    small = [replace(one, command=replace(one.command, ranks=2)) for one in mutants]
    return [one for one in launch.run(small, timeout) if isinstance(one, Result)]


@needs_mpi
@pytest.mark.slow
def test_a_bug_is_caught_but_a_harmless_change_and_a_crash_are_not(monkeypatch):
    before = BUG.path.read_bytes()
    changes = [replace(BUG, new=new) for new in (BUG.new, f"{BUG.old} * 1", "1 / 0")]
    bug, harmless, crash = results(monkeypatch, changes)
    assert bug.caught
    assert "reference" in bug.mutated.failed
    assert harmless.mutated == Observation()
    assert not crash.caught
    assert "ZeroDivisionError" in crash.reason
    assert BUG.path.read_bytes() == before


@needs_mpi
@pytest.mark.slow
def test_the_run_continues_after_a_crash_or_a_timeout(monkeypatch):
    crash, bug = results(monkeypatch, [replace(BUG, new="1 / 0"), BUG])
    assert (crash.caught, bug.caught) == (False, True)
    (late,) = results(monkeypatch, [BUG], timeout=1e-9)
    assert "no result within" in late.mutated.crash


@needs_mpi
@pytest.mark.slow
def test_the_printed_command_fails_in_an_exported_copy(tmp_path):
    assert main([BUG.name, "--export", str(tmp_path / "copy")]) == 0
    line = [mpirun(), "-np", "4", sys.executable, "-m", "mpiddl.bench", *BUG.command.arguments]
    job = subprocess.run(
        line, cwd=tmp_path / "copy", env=environment(), capture_output=True, text=True, timeout=HANG
    )
    assert job.returncode == 1, job.stderr
    assert "FAILS" in job.stdout
