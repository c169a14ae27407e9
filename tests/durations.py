"""A pytest plugin that saves the CPU seconds of each test, with those of the processes it starts.

These depend less on what else the machine is doing than the time on a clock, although MPI ranks
also use the CPU while they wait. A fixture that several tests share is charged to them in equal
parts, and not to the test that happens to be first. A skipped test is not listed.
"""

import os
import re
import time
from collections import Counter, defaultdict
from pathlib import Path

import pytest


def cpu_seconds() -> float:
    """Return the CPU time of this process and of the children that it has waited for."""
    times = os.times()
    return time.process_time() + times.children_user + times.children_system


def id_without_group(test: pytest.Item | pytest.TestReport) -> str:
    """Return a test's id without xdist's group, as an argument for a later run."""
    return re.sub(r"@[\w.]+$", "", test.nodeid)


def fixture_id(fixture: pytest.FixtureDef) -> str:
    return f"{fixture.baseid}::{fixture.argname}"


def read(path: Path) -> dict[str, float]:
    """Return the seconds of each test in a file that `Recorder` wrote."""
    rows = [line.split(maxsplit=1) for line in path.read_text("utf-8").splitlines()]
    return {test: float(seconds) for seconds, test in rows}


class Recorder:
    """Measures in the process that runs a test, and writes `path` in the one that reports it."""

    def __init__(self, path: Path) -> None:
        self.path = path

        # Of the running test.
        self.started = 0.0
        self.fixtures_built: Counter[str] = Counter()

        # Of all tests that have reported.
        self.skipped: set[str] = set()
        self.test_seconds: Counter[str] = Counter()
        self.fixture_seconds: Counter[str] = Counter()
        self.users: defaultdict[str, list[str]] = defaultdict(list)

    def pytest_runtest_logstart(self) -> None:
        self.started = cpu_seconds()
        self.fixtures_built = Counter()

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef: pytest.FixtureDef):
        # One fixture may build another, whose time must count once.
        before = cpu_seconds() - self.fixtures_built.total()
        value = yield
        if fixturedef.scope != "function":
            after = cpu_seconds() - self.fixtures_built.total()
            self.fixtures_built[fixture_id(fixturedef)] += after - before
        return value

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item: pytest.Item):
        report = yield
        if report.when == "teardown":  # xdist passes a report's own attributes on
            used = [found[-1] for found in item._fixtureinfo.name2fixturedefs.values()]
            shared = {fixture_id(fixture): 0.0 for fixture in used if fixture.scope != "function"}
            report.own_seconds = cpu_seconds() - self.started - self.fixtures_built.total()
            report.fixture_seconds = shared | self.fixtures_built
        return report

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        test = id_without_group(report)
        if report.skipped:
            self.skipped.add(test)
        if report.when != "teardown" or test in self.skipped:
            return

        self.test_seconds[test] += report.own_seconds
        for fixture, seconds in report.fixture_seconds.items():
            self.fixture_seconds[fixture] += seconds
            self.users[fixture].append(test)

    def pytest_terminal_summary(self) -> None:
        durations = self.test_seconds.copy()
        for fixture, tests in self.users.items():
            for test in tests:
                durations[test] += self.fixture_seconds[fixture] / len(tests)

        lines = [f"{seconds:8.3f} {test}\n" for test, seconds in durations.most_common()]
        self.path.write_text("".join(lines), "utf-8")
