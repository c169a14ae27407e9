"""Run files of tests on several ranks, so that one failure hides no other.

A failed test may abort its job, or leave the ranks out of step. So a job ends at its first failure,
and a new job takes the remaining tests. This module is also the pytest plugin of those jobs.
"""

import os
from pathlib import Path

import pytest

import mpiddl
from tests.launcher import HungJob, launch

FOLDER_VARIABLE = "MPIDDL_TEST_PROGRESS"
TIME_LIMIT = 900  # seconds for one job
PYTEST = (
    *("-m", "pytest", "-q", "-x", "-s", "--with-mpi", "-p", "no:cacheprovider"),
    *("-p", "tests.mpi.conftest", "-p", "tests.suites"),
)
RANK = mpiddl.rank()  # now, since tests change the launcher's variables


def failures_of(files, ranks, folder):
    """Return the output of every job that failed. The empty `folder` keeps the progress."""
    failures = []
    done = 0
    while True:
        for name in ("done", *map(str, range(ranks))):
            (folder / name).write_text("." * done)

        try:
            job = launch(ranks, [*PYTEST, *files], TIME_LIMIT, {FOLDER_VARIABLE: str(folder)})
        except HungJob as error:
            failures.append(str(error))
        else:
            if job.code == 0 or (done and job.code == pytest.ExitCode.NO_TESTS_COLLECTED):
                return failures
            failures.append(job.all)

        # Other ranks may have started further tests, which the failed one never joined.
        started = min(len((folder / str(rank)).read_text()) for rank in range(ranks))
        if started == done:
            return failures
        done = started


def pytest_collection_finish(session):
    done = len(Path(os.environ[FOLDER_VARIABLE], "done").read_text())
    del session.items[:done]
    session.config.pluginmanager.register(Progress())


class Progress:
    """Write a dot to this rank's file for each test that starts."""

    def __init__(self):
        self.path = Path(os.environ[FOLDER_VARIABLE], str(RANK))

    def pytest_runtest_logstart(self):
        with self.path.open("a") as file:
            file.write(".")
