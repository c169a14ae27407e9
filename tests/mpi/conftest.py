"""Fixtures and hooks for tests that run on several ranks, with one communicator per test.

`tests/test_mpi.py` starts them; by hand: mpirun -np 4 python -m pytest tests/mpi --with-mpi.
All ranks run the same tests in the same order. Only rank 0 reports. A test that fails on all ranks
fails; one that fails on some prints their traces and ends the job, as the others would wait for
them for ever. A skip must be decided alike on all ranks.
"""

import os
import sys
import time

import pytest

GRACE = 2.0  # seconds that a failed rank waits for the others to fail too


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("--with-mpi", default=False):
        from mpi4py import MPI  # not at import: the outer pytest must not start MPI

        config.pluginmanager.register(RankCoordinator(MPI.COMM_WORLD.Dup()))


class RankCoordinator:
    """A pytest plugin that coordinates reporting and failures across ranks."""

    def __init__(self, world) -> None:
        self.world = world

    @pytest.hookimpl(tryfirst=True)
    def pytest_sessionstart(self, session: pytest.Session) -> None:
        if self.world.rank:
            reporter = session.config.pluginmanager.getplugin("terminalreporter")
            reporter._tw._file = open(os.devnull, "w")

    def pytest_runtest_setup(self, item: pytest.Item) -> None:
        for mark in item.iter_markers("enough"):
            if self.world.size > mark.args[0]:
                pytest.skip(f"{mark.args[0]} ranks cover this test")

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item: pytest.Item):
        from mpiddl.comm.out_of_band import wait_with_backoff

        report = yield
        if report.failed and not wait_with_backoff(self.world.Ibarrier(), GRACE):
            where = f"{item.nodeid} failed on rank {self.world.rank} of {self.world.size} only"
            print(f"{where}\n{report.longreprtext}", file=sys.__stderr__, flush=True)
            self.world.Abort(1)
        return report


@pytest.fixture
def comm():
    """A communicator of all ranks, with separate tags and traffic counters."""
    from mpiddl.comm.mpi import MPICommunicator

    with MPICommunicator() as ours:
        yield ours


@pytest.fixture
def slow_rank(monkeypatch):
    """Make rank 0 wake 20 ms late from every wait, as on a busy machine."""
    from mpi4py import MPI

    from mpiddl.comm.mpi import MPICommunicator

    def late(self, idle=MPICommunicator.idle):
        time.sleep(0.02)
        idle(self)

    if MPI.COMM_WORLD.rank == 0:
        monkeypatch.setattr(MPICommunicator, "idle", late)


@pytest.fixture
def run(comm):
    """Return a function that runs a task to completion and returns its value."""
    from mpiddl.comm.engine import Engine

    return Engine(comm).run


@pytest.fixture
def windows(monkeypatch):
    """The shared-memory windows that are allocated during the test; a freed one is false."""
    from mpiddl.comm.windows import Windows

    found, allocate = [], Windows._allocate
    monkeypatch.setattr(Windows, "_allocate", lambda *a: found.append(allocate(*a)) or found[-1])
    return found


@pytest.fixture
def on(comm):
    """Return a function that runs `job(communicator)` on the first ranks; gives their results."""
    from mpi4py import MPI

    from mpiddl.comm.out_of_band import wait_with_backoff

    def run(ranks, job):
        part = MPI.COMM_WORLD.Split(0 if comm.rank < ranks else MPI.UNDEFINED)
        result = job(part) if part else None
        assert wait_with_backoff(MPI.COMM_WORLD.Ibarrier(), 300)
        if part:
            part.Free()
        return comm.allgather(result)[:ranks]

    return run
